package links

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// newMatrix returns the matrix with the given bandwidths below its diagonal, starting with row 1.
func newMatrix(rows ...[]float64) matrix {
	m := make(matrix, len(rows)+1)
	for a := range m {
		m[a] = make([]sample, len(m))
	}

	for i, row := range rows {
		for b, gbPerS := range row {
			m[i+1][b].gbPerS = gbPerS
			m[b][i+1].gbPerS = gbPerS
		}
	}
	return m
}

func TestInferRacks(t *testing.T) {
	twoOfTwo := []string{"rack1", "rack1", "rack2", "rack2"}
	for _, test := range []struct {
		name       string
		bandwidths [][]float64
		want       []string
	}{
		{"two racks", [][]float64{{10}, {5.9, 5.9}, {5.9, 5.9, 10}}, twoOfTwo},
		{"fast uplinks", [][]float64{{10}, {6.1, 6.1}, {6.1, 6.1, 10}}, nil},
		{"numbered by their lowest host", [][]float64{{1}, {1, 10}, {10, 1, 1}}, []string{"rack1", "rack2", "rack2", "rack1"}},
		{"connected through another host", [][]float64{{0}, {0, 0}, {10, 10, 0}}, []string{"rack1", "rack1", "rack2", "rack1"}},
		{"a slow NIC", [][]float64{{10}, {10, 10}, {1, 1, 1}}, nil},
		{"a slow NIC in the first host", [][]float64{{1}, {1, 10}, {1, 10, 10}}, nil},
		{"nothing measured", [][]float64{{0}, {0, 0}}, nil},
	} {
		locations, levelNames := newMatrix(test.bandwidths...).inferLocations()
		if test.want == nil {
			assert.Empty(t, levelNames, test.name)
			test.want = make([]string, len(locations))
		}
		assert.Equal(t, test.want, locations, test.name)
	}
}

// TestInferLocations draws sites with or without racks, in any order, and with or without a bottleneck between them.
func TestInferLocations(t *testing.T) {
	rnd := testenv.Rand(t)
	for range 100 {
		numSites := 2 + rnd.IntN(3)
		racksPerSite := 1 + rnd.IntN(3)
		hostsPerRack := 2 + rnd.IntN(3)
		positions := rnd.Perm(numSites * racksPerSite * hostsPerRack)
		rackOf := func(host int) int { return positions[host] / hostsPerRack }
		siteOf := func(host int) int { return rackOf(host) / racksPerSite }

		betweenSites := sample{gbPerS: 1 + 9*rnd.Float64(), roundTrip: time.Duration(1+rnd.IntN(50)) * time.Millisecond}
		m := make(matrix, len(positions))
		for a := range m {
			m[a] = make([]sample, len(m))
			for b := range a {
				s := betweenSites
				switch {
				case rackOf(a) == rackOf(b):
					s = sample{gbPerS: 10, roundTrip: 40 * time.Microsecond}
				case siteOf(a) == siteOf(b):
					s = sample{gbPerS: 3, roundTrip: 100 * time.Microsecond}
				}
				s.roundTrip += time.Duration(rnd.IntN(100)) * time.Microsecond
				m[a][b] = s
				m[b][a] = s
			}
		}

		locations, levelNames := m.inferLocations()
		wantLevels := []string{"rack", "zone"}
		if racksPerSite == 1 {
			wantLevels = []string{"zone"}
		}
		require.Equal(t, wantLevels, levelNames)

		for a := range m {
			for b := range a {
				siteA, _, _ := strings.Cut(locations[a], "/")
				siteB, _, _ := strings.Cut(locations[b], "/")
				require.Equal(t, siteOf(a) == siteOf(b), siteA == siteB, "hosts %d and %d of %v", a, b, locations)
				require.Equal(t, rackOf(a) == rackOf(b), locations[a] == locations[b], "hosts %d and %d of %v", a, b, locations)
			}
		}
	}
}
