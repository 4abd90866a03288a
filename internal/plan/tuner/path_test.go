package tuner_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

var roundTrips = []time.Duration{0, 20 * time.Microsecond, time.Millisecond, 5 * time.Millisecond, 20 * time.Millisecond}

// onPath returns a query without a collective, for a group on TCP with the default profile.
func onPath(hosts, local int, path tuner.Path) tuner.Query {
	q := allReduceQuery(0, hosts*local)
	q.Hosts = slices.Repeat([]int{local}, hosts)
	q.Shared = local > 1
	q.RankOrder = false
	q.Path = path
	q.Network = tuner.Default().NewNetwork(&q, nil, nil)
	return q
}

func choose(t *testing.T, q tuner.Query, c schedule.Collective, bytes int) string {
	return choiceFor(t, q, c, bytes).Algorithm
}

func choiceFor(t *testing.T, q tuner.Query, c schedule.Collective, bytes int) tuner.Choice {
	q.Collective = c
	q.Bytes = bytes
	choice, err := tuner.Default().Choose(q)
	require.NoError(t, err)
	return choice
}

// twoSites returns a path between hosts with one rank each, whose sites are listed as in "0011".
func twoSites(sites string, near, far time.Duration) tuner.Path {
	path := tuner.Path{RoundTrip: far, WithinSite: near}
	for _, digit := range sites {
		path.Sites = append(path.Sites, int(digit-'0'))
	}
	return path
}

// orderOf returns the same name for all plans that reduce in the same order.
func orderOf(t *testing.T, q tuner.Query, c schedule.Collective, bytes int) string {
	plan := choiceFor(t, q, c, bytes).Plan
	isRingOfHosts := plan == tuner.Hierarchical
	switch {
	case slices.Contains([]string{tuner.Flat, tuner.Pairwise, tuner.Chain, tuner.HierarchicalOrdered}, plan):
		return "by rank"
	case c == schedule.Reduce && strings.HasPrefix(plan, tuner.Hierarchical):
		return "along the chain of hosts"
	case plan == "pairwise-rotated", isRingOfHosts && len(q.Hosts) == q.Ranks:
		return tuner.Ring
	case isRingOfHosts:
		return tuner.Hierarchical
	case strings.HasSuffix(plan, "-by-host"):
		return tuner.HierarchicalPairwise
	}
	return plan
}

func TestTimingKeepsReductionOrder(t *testing.T) {
	rng := testenv.Rand(t)
	for _, shape := range [][2]int{{2, 2}, {3, 1}, {8, 1}, {70, 1}, {4, 2}, {9, 8}} {
		untimed := onPath(shape[0], shape[1], tuner.Path{})
		for _, roundTrip := range append(roundTrips, time.Hour) {
			path := tuner.Path{RoundTrip: roundTrip}
			if rng.IntN(2) == 0 {
				path.WithinSite = roundTrip / 10
				for range shape[0] {
					path.Sites = append(path.Sites, slices.Repeat([]int{rng.IntN(3)}, shape[1])...)
				}
			}

			timed := onPath(shape[0], shape[1], path)
			for _, c := range []schedule.Collective{schedule.AllReduce, schedule.Reduce, schedule.ReduceScatter} {
				for bytes := 4; bytes <= 1<<28; bytes *= 4 {
					assert.Equal(t, orderOf(t, untimed, c, bytes), orderOf(t, timed, c, bytes), "%v of %d bytes on %v, %+v", c, bytes, shape, path)
				}
			}
		}
	}
}

// TestLargeCallsStayOnRing draws networks whose round trips are alike, or whose sites are contiguous. Any of them may
// have a slow uplink or small buffers.
func TestLargeCallsStayOnRing(t *testing.T) {
	rng := testenv.Rand(t)
	for range 100 {
		hosts := 3 + rng.IntN(30)
		path := tuner.Path{RoundTrip: time.Duration(1+rng.IntN(500)) * time.Microsecond << rng.IntN(7)}
		if rng.IntN(2) == 0 {
			first := 1 + rng.IntN(hosts-1)
			path = twoSites(strings.Repeat("0", first)+strings.Repeat("1", hosts-first), path.RoundTrip/4, path.RoundTrip)
		}

		// A host's share takes one latency at 400 Mbit/s.
		share := max(32<<10, int(path.RoundTrip.Seconds()/2*50e6)+1)
		q := onPath(hosts, 1, path)
		for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather} {
			rings := []string{tuner.Ring}
			if path.Sites != nil && c == schedule.AllGather {
				rings = append(rings, tuner.HierarchicalSites)
			}
			assert.Contains(t, rings, choose(t, q, c, hosts*share), "%v on %d hosts, %+v", c, hosts, path)
		}
	}
}

// Overlapping calls take as long as their bytes do.
func TestAllReduceSendsFewBytes(t *testing.T) {
	for _, shape := range [][2]int{{2, 1}, {4, 1}, {6, 1}, {8, 1}, {16, 1}, {2, 4}, {4, 2}, {8, 8}} {
		hosts := shape[0]
		for _, roundTrip := range roundTrips {
			q := onPath(hosts, shape[1], tuner.Path{RoundTrip: roundTrip})
			for q.Bytes = 4 << 10; q.Bytes <= 1<<26; q.Bytes *= 4 {
				algorithm := choose(t, q, schedule.AllReduce, q.Bytes)
				assert.InEpsilon(t, 2*q.Bytes*(hosts-1)/hosts, q.Network.Traffic(&q, algorithm, 0), 0.1,
					"%s for %d bytes on %v at %v", algorithm, q.Bytes, shape, roundTrip)
			}
		}
	}
}

func TestPathAffectsChoice(t *testing.T) {
	const near, far = 500 * time.Microsecond, 20 * time.Millisecond
	for _, tt := range []struct {
		path tuner.Path
		kib  int
		want string
	}{
		{kib: 32, want: tuner.Pairwise},
		{kib: 1024, want: tuner.Ring},
		{kib: 1024, path: tuner.Path{Distance: tuner.SeveralZones}, want: tuner.Pairwise},
		{kib: 128, path: tuner.Path{GbitPerS: 1}, want: tuner.Ring},
		{kib: 1024, path: tuner.Path{GbitPerS: 100}, want: tuner.Pairwise},
		{kib: 1024, path: tuner.Path{RoundTrip: time.Microsecond}, want: tuner.Ring},

		{kib: 240, path: tuner.Path{RoundTrip: near}, want: tuner.Pairwise},
		{kib: 256, path: tuner.Path{RoundTrip: near}, want: tuner.Ring},
		{kib: 2048, path: tuner.Path{RoundTrip: near, GbitPerS: 25}, want: tuner.Pairwise},
		{kib: 2048, path: tuner.Path{RoundTrip: far}, want: tuner.Pairwise},
		{kib: 2048, path: tuner.Path{RoundTrip: far, WithinSite: near}, want: tuner.Ring},

		{kib: 32, path: twoSites("00001111", near, far), want: tuner.Pairwise},
		{kib: 2048, path: twoSites("00001111", near, far), want: tuner.Ring},
		{kib: 2048, path: twoSites("01010101", near, far), want: tuner.Pairwise},
	} {
		assert.Equal(t, tt.want, choose(t, onPath(8, 1, tt.path), schedule.AllReduce, tt.kib<<10), "%+v", tt)
	}
}

func TestDistanceOf(t *testing.T) {
	for locations, want := range map[string]tuner.Distance{
		",":                           tuner.UnknownDistance,
		"zone=a/node=1,":              tuner.UnknownDistance,
		"rack=1/node=1,rack=2/node=2": tuner.UnknownDistance,
		"rack=1/node=1,rack=1/node=2": tuner.OneZone,
		"zone=a/rack=1,zone=a/rack=2": tuner.OneZone,
		"zone=a/rack=1,zone=b/rack=1": tuner.SeveralZones,
		"region=a,,region=b":          tuner.SeveralZones,
	} {
		assert.Equal(t, want, calibration.DistanceOf(strings.Split(locations, ",")), locations)
	}
}

// TestDefaultsSuitRDMA compares the default choices with those of the right profile, on hosts with 400 Gbit/s NICs.
func TestDefaultsSuitRDMA(t *testing.T) {
	for _, latency := range []time.Duration{2 * time.Microsecond, 5 * time.Microsecond, 50 * time.Microsecond} {
		measured := tuner.Default()
		measured.Network.LatencyNS = latency.Nanoseconds()

		for _, shape := range [][2]int{{8, 1}, {64, 1}, {4, 8}, {16, 8}} {
			q := onPath(shape[0], shape[1], tuner.Path{})
			q.NICs = tuner.Rails(q.Hosts, shape[1], 400)
			q.Network = tuner.Default().NewNetwork(&q, nil, nil)

			losses := lossesAgainst(t, measured, q)
			var sum float64
			for _, loss := range losses {
				sum += loss
			}
			assert.Less(t, sum/float64(len(losses)), 1.2, "mean on %v at %v", shape, latency)
			assert.Less(t, slices.Max(losses), 2.5, "worst on %v at %v", shape, latency)
		}
	}
}

// lossesAgainst returns the slowdown of the default choice on the measured network, for all collectives and some sizes.
func lossesAgainst(t *testing.T, measured *tuner.Profile, q tuner.Query) (losses []float64) {
	profiled := q
	profiled.Network = measured.NewNetwork(&q, nil, nil)
	for _, c := range schedule.Collectives() {
		for bytes := 1 << 10; bytes <= 1<<28; bytes *= 4 {
			profiled.Collective = c
			profiled.Bytes = bytes
			best, err := measured.Choose(profiled)
			require.NoError(t, err)

			ns := measured.Estimate(&profiled, choose(t, q, c, bytes))
			losses = append(losses, float64(ns)/float64(best.CostNS))
		}
	}
	return losses
}

// On 4 nodes with 8 pods each, a pairwise exchange sends 12 times the data through each node's NIC.
func TestPodsShareTheNICOfTheirNode(t *testing.T) {
	const nodes, podsPerNode, bytes = 4, 8, 64 << 10
	const nodeLevel = 1 // after that of the pods' own interfaces

	separate := onPath(nodes*podsPerNode, 1, tuner.Path{RoundTrip: 100 * time.Microsecond})
	pods := separate
	pods.Bytes = bytes
	for rank := range pods.Ranks {
		pods.Locations = append(pods.Locations, fmt.Sprint("node=n", rank/podsPerNode))
	}
	pods.Network = tuner.Default().NewNetwork(&pods, nil, nil)

	forHosts := choose(t, separate, schedule.AllReduce, bytes)
	forPods := choose(t, pods, schedule.AllReduce, bytes)
	require.NotEqual(t, forHosts, forPods)
	assert.EqualValues(t, 12*bytes, pods.Network.Traffic(&pods, forHosts, nodeLevel))
	assert.LessOrEqual(t, pods.Network.Traffic(&pods, forPods, nodeLevel), int64(2*bytes))
}
