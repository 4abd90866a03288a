package placement_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/placement"
)

// TestAlgorithmOnTCP compares the model's algorithm with that of a group that knows only the locations of its ranks.
func TestAlgorithmOnTCP(t *testing.T) {
	for _, level := range []string{"rack", "zone", "switch"} {
		nodes := slowUplinks(t).Nodes()
		topology, err := placement.NewTopology([]placement.Level{
			{Name: "node", GBPerS: 10}, {Name: level, LatencyUS: 20, GBPerS: 1}, {Name: "cluster", LatencyUS: 20, GBPerS: 0.5},
		}, nodes)
		require.NoError(t, err)

		for _, letters := range []string{"ABCD", "ABEF", "ABCDE", "ABCDEFGH"} {
			p := parsePlacement(letters)
			var locations []string
			for _, n := range p {
				locations = append(locations, topology.Location(nodes[n]))
			}

			for bytes := 1 << 10; bytes <= 64<<20; bytes *= 4 {
				want, err := tuner.Default().Choose(tuner.Query{
					Collective:       schedule.AllReduce,
					Bytes:            bytes,
					Commutative:      true,
					Ranks:            len(p),
					Hosts:            slices.Repeat([]int{1}, len(p)),
					HostsConsecutive: true,
					Uplinks:          tuner.Uplinks(locations),
					Path:             tuner.Path{Distance: calibration.DistanceOf(locations), RoundTrip: 40 * time.Microsecond},
				})
				require.NoError(t, err)

				cost := topology.AllReduce(p, &placement.Job{Bytes: float64(bytes)})
				assert.Equal(t, want.Algorithm, cost.Algorithm, "%d bytes on %s, level %s", bytes, letters, level)
			}
		}
	}
}
