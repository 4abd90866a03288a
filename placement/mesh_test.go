package placement_test

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
)

var meshTrials = flag.Int("meshes", 24, "number of random meshes to compare with an exhaustive search")

// inRacks returns the locations of ranks on separate hosts, given one letter for the rack of each.
func inRacks(racks string) []string {
	var locations []string
	for rank, rack := range racks {
		locations = append(locations, fmt.Sprintf("rack=%c/node=n%d", rack, rank))
	}
	return locations
}

// racksByPosition returns the letter of the rack at each position of the assignment for racks.
func racksByPosition(t *testing.T, m placement.Mesh, racks string) []byte {
	ranks, err := m.Assign(inRacks(racks))
	require.NoError(t, err)
	require.Len(t, slices.Compact(slices.Sorted(slices.Values(ranks))), len(racks), "%v is no permutation", ranks)

	var letters []byte
	for _, rank := range ranks {
		letters = append(letters, racks[rank])
	}
	return letters
}

func TestMeshResolve(t *testing.T) {
	resolved, err := placement.Mesh{{Name: "data"}, {Name: "tensor", Size: 4}}.Resolve(12)
	require.NoError(t, err)
	assert.Equal(t, "data=3 × tensor=4", resolved.String())

	for want, m := range map[string]placement.Mesh{
		"no dimensions":       {},
		"a=2 × b=2 does not":  {{Name: "a", Size: 2}, {Name: "b", Size: 2}},
		"a=0 × b=5 does not":  {{Name: "a"}, {Name: "b", Size: 5}},
		"sizes must divide":   {{Name: "a", Size: 5}, {Name: "b"}},
		"fit 12 ranks":        {{Name: "a", Size: math.MaxInt}, {Name: "b", Size: math.MaxInt}},
		`name "a/b"`:          {{Name: "a/b"}},
		"two dimensions":      {{Name: "a", Size: 3}, {Name: "a", Size: 4}},
		"size -1":             {{Name: "a", Size: -1}},
		"want at most one":    {{Name: "a"}, {Name: "b"}},
		"pattern 3":           {{Name: "a", Pattern: 3}},
		"NaN bytes":           {{Name: "a", Bytes: math.NaN()}},
		"for all or for none": {{Name: "a"}, {Name: "b", Size: 2, Bytes: 1}},
	} {
		_, err := m.Resolve(12)
		assert.ErrorContains(t, err, want)
	}
}

func TestMeshAssign(t *testing.T) {
	twoByFour := placement.Mesh{{Name: "light", Size: 2}, {Name: "heavy", Size: 4}}
	for name, c := range map[string]struct {
		mesh        placement.Mesh
		racks, want string
	}{
		"alternating racks":  {twoByFour, "abababab", "aaaabbbb"},
		"rest of two racks":  {twoByFour, "aaabbbbc", "aaacbbbb"},
		"first is heaviest":  {placement.Mesh{{Name: "a", Size: 4, Bytes: 9}, {Name: "b", Size: 2, Bytes: 1}}, "aaaabbbb", "abababab"},
		"many lighter flows": {placement.Mesh{{Name: "a", Size: 2, Bytes: 2}, {Name: "b", Size: 4, Bytes: 3}}, "aaaabbbb", "aabbaabb"},
		"adjacent stages":    {placement.Mesh{{Name: "stages", Size: 4}, {Name: "data", Size: 2}}, "aabbaabb", "aaaabbbb"},
	} {
		assert.Equal(t, c.want, string(racksByPosition(t, c.mesh, c.racks)), name)
	}

	for _, racks := range []string{"aaaaaaaa", "bbbbaaaa", "abcdefgh"} {
		ranks, err := twoByFour.Assign(inRacks(racks))
		require.NoError(t, err)
		assert.True(t, slices.IsSorted(ranks), "%s needs no reordering, but gets %v", racks, ranks)
	}
}

// TestMeshNestsLevels checks that a large shuffled job gets one host per tensor group and one rack per
// data group.
func TestMeshNestsLevels(t *testing.T) {
	const ranksPerHost, hostsPerRack, racks = 8, 16, 8
	var locations []string
	for _, slot := range testenv.Rand(t).Perm(ranksPerHost * hostsPerRack * racks) {
		host := slot / ranksPerHost
		locations = append(locations, fmt.Sprintf("rack=%d/node=%d", host/hostsPerRack, host))
	}

	m := placement.Mesh{{Name: "pipeline", Size: racks}, {Name: "data", Size: hostsPerRack}, {Name: "tensor", Size: ranksPerHost}}
	ranks, err := m.Assign(locations)
	require.NoError(t, err)

	for position, rank := range ranks {
		rack, _, _ := strings.Cut(locations[rank], "/")
		require.Equal(t, locations[rank], locations[ranks[m.Origin(position, 2)]])
		require.Contains(t, locations[ranks[m.Origin(position, 1)]], rack+"/")
	}
}

// uplinkBytes counts, flow by flow, the bytes that leave a rack if position i is in racks[i].
func uplinkBytes(m placement.Mesh, racks []byte) float64 {
	total := 0.0
	for i, d := range m {
		groups := make([][]byte, len(racks)) // by origin
		for position, rack := range racks {
			origin := m.Origin(position, i)
			groups[origin] = append(groups[origin], rack)
		}
		for _, group := range groups {
			total += d.Bytes * leavingShare(d.Pattern, group)
		}
	}
	return total
}

// leavingShare returns the traffic of a group between racks, in units of Dimension.Bytes.
func leavingShare(pattern placement.Pattern, racks []byte) float64 {
	if pattern == placement.Ring {
		slices.Sort(racks) // like the library
	}

	share := 0.0
	for from := range racks {
		for to := range racks {
			switch {
			case racks[from] == racks[to]:
			case pattern == placement.AllToAll:
				share += 1 / float64(len(racks))
			case pattern == placement.Ring && to == (from+1)%len(racks):
				share++
			case pattern == placement.Pipeline && (to == from+1 || to == from-1):
				share++
			}
		}
	}
	return share
}

// fewestUplinkBytes tries all arrangements of racks[from:].
func fewestUplinkBytes(m placement.Mesh, racks []byte, from int) float64 {
	if from == len(racks) {
		return uplinkBytes(m, racks)
	}

	fewest := math.Inf(1)
	for i := from; i < len(racks); i++ {
		if alreadyTried := slices.Contains(racks[from:i], racks[i]); alreadyTried {
			continue
		}
		racks[from], racks[i] = racks[i], racks[from]
		fewest = min(fewest, fewestUplinkBytes(m, racks, from+1))
		racks[from], racks[i] = racks[i], racks[from]
	}
	return fewest
}

// randomMesh returns a mesh with the given sizes, random patterns, and bytes that differ up to 30-fold.
func randomMesh(random *rand.Rand, sizes []int) (m placement.Mesh, ranks int) {
	ranks = 1
	for i, size := range sizes {
		m = append(m, placement.Dimension{
			Name:    fmt.Sprint("d", i),
			Size:    size,
			Pattern: placement.Pattern(random.IntN(3)),
			Bytes:   math.Pow(30, random.Float64()),
		})
		ranks *= size
	}
	return m, ranks
}

// TestMeshIsNearOptimal compares the assignment for ranks in random racks with an exhaustive search.
func TestMeshIsNearOptimal(t *testing.T) {
	shapes := [][]int{{2, 3}, {2, 4}, {4, 2}, {2, 2, 2}, {3, 3}, {2, 5}, {3, 4}, {6, 2}, {2, 3, 2}, {4, 4}, {2, 8}, {2, 2, 4}}
	trials := *meshTrials
	if testing.Short() {
		shapes = shapes[:5]
		trials = len(shapes)
	}

	random := testenv.Rand(t)
	worst := 1.0
	optimal := 0
	for trial := range trials {
		m, ranks := randomMesh(random, shapes[trial%len(shapes)])
		mostRacks := 40 / ranks // keeps the exhaustive search short
		count := 2 + random.IntN(min(mostRacks, 4)-1)
		racks := make([]byte, ranks)
		for rank := range racks {
			racks[rank] = 'a' + byte(random.IntN(count))
		}

		got := uplinkBytes(m, racksByPosition(t, m, string(racks)))
		best := fewestUplinkBytes(m, racks, 0)
		assert.LessOrEqual(t, got, 1.1*best, "mesh %+v in racks %s", []placement.Dimension(m), racks)
		if got <= best*(1+1e-9) {
			optimal++
		} else {
			worst = max(worst, got/best)
		}
	}
	t.Logf("%d of %d assignments are optimal; the worst sends %.3f times the fewest bytes", optimal, trials, worst)
}

func BenchmarkMeshAssign(b *testing.B) {
	for _, ranks := range []int{8, 64, 1024, 16384} {
		var locations []string
		for rank := range ranks {
			locations = append(locations, fmt.Sprintf("rack=%d/node=%d", rank/2%3, rank/2))
		}

		m := placement.Mesh{{Name: "pipeline", Size: 2}, {Name: "data"}, {Name: "tensor", Size: 2}}
		b.Run(fmt.Sprint(ranks), func(b *testing.B) {
			for b.Loop() {
				_, err := m.Assign(locations)
				require.NoError(b, err)
			}
		})
	}
}
