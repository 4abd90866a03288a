package tuner_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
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
	q.Collective = c
	q.Bytes = bytes
	choice, err := tuner.Default().Choose(q)
	require.NoError(t, err)
	return choice.Algorithm
}

func TestTimingKeepsReductionOrder(t *testing.T) {
	orderOf := func(algorithm string) string {
		switch algorithm {
		case tuner.Flat, tuner.Pairwise, tuner.Chain, tuner.HierarchicalOrdered:
			return "by rank"
		case tuner.HierarchicalFlat, tuner.HierarchicalPairwise:
			return "by host"
		}
		return algorithm
	}

	for _, shape := range [][2]int{{3, 1}, {8, 1}, {70, 1}, {4, 2}, {9, 8}} {
		untimed := onPath(shape[0], shape[1], tuner.Path{})
		for _, roundTrip := range append(roundTrips, time.Hour) {
			timed := onPath(shape[0], shape[1], tuner.Path{RoundTrip: roundTrip})
			for _, c := range []schedule.Collective{schedule.AllReduce, schedule.Reduce, schedule.ReduceScatter} {
				for bytes := 4; bytes <= 1<<28; bytes *= 4 {
					assert.Equal(t, orderOf(choose(t, untimed, c, bytes)), orderOf(choose(t, timed, c, bytes)),
						"%v of %d bytes on %v at %v", c, bytes, shape, roundTrip)
				}
			}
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
	for _, tt := range []struct {
		path  tuner.Path
		exact bool
		mib   int
		want  string
	}{
		{mib: 4, want: tuner.Pairwise},
		{mib: 6, want: tuner.Ring},
		{mib: 4, path: tuner.Path{Distance: tuner.OneZone}, want: tuner.Ring},
		{mib: 6, path: tuner.Path{Distance: tuner.SeveralZones}, want: tuner.Pairwise},
		{mib: 4, path: tuner.Path{GbitPerS: 1}, want: tuner.Ring},
		{mib: 6, path: tuner.Path{GbitPerS: 100}, want: tuner.Pairwise},
		{mib: 4, path: tuner.Path{RoundTrip: time.Microsecond}, want: tuner.Pairwise},
		{mib: 4, path: tuner.Path{RoundTrip: time.Microsecond}, exact: true, want: tuner.Ring},
	} {
		q := onPath(8, 1, tt.path)
		q.Exact = tt.exact
		assert.Equal(t, tt.want, choose(t, q, schedule.AllReduce, tt.mib<<20), "%+v", tt)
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
