package links

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/observe"
)

func TestRounds(t *testing.T) {
	for _, test := range []struct{ hosts, wantRounds, wantPairs int }{
		{1, 0, 0},
		{2, 1, 1},
		{5, 5, 10},
		{64, 63, 64 * 63 / 2},
		{66, 33, 33 * 33}, // every second round
	} {
		all := rounds(test.hosts)
		assert.Len(t, all, test.wantRounds, "%d hosts", test.hosts)

		pairs := map[[2]int]bool{}
		for _, partner := range all {
			require.Len(t, partner, test.hosts)
			for a, b := range partner {
				if b != idle {
					require.NotEqual(t, a, b)
					require.Equal(t, a, partner[b])
					pairs[[2]int{min(a, b), max(a, b)}] = true
				}
			}
		}
		assert.Len(t, pairs, test.wantPairs, "%d hosts", test.hosts)
	}
}

// TestBandwidthTest checks the size and the number of the calls of ranks 0 and 1, while ranks 2 and 3
// measure another link.
func TestBandwidthTest(t *testing.T) {
	const first = firstSize * elementSize
	for _, test := range []struct {
		name          string
		gbPerS, other float64
		wantBytes     int
		wantCalls     int // of that size, including the two of chooseSize
	}{
		// A call takes 13.1 ms, so the eighth call reaches minDuration.
		{name: "first size", gbPerS: nic, other: nic, wantBytes: first, wantCalls: 2 + 8},
		{name: "faster link", gbPerS: 2 * nic, other: nic, wantBytes: 2 * first, wantCalls: 2 + 8},
		// Four calls of the other pair take almost as long as 16 of this one.
		{name: "slower neighbor", gbPerS: nic, other: nic / 4, wantBytes: first, wantCalls: 2 + 16},
	} {
		n := &fakeNetwork{locations: make([]string, 4), bandwidth: func(link rankPair, _ int) float64 {
			if link == (rankPair{0, 1}) {
				return test.gbPerS
			}
			return test.other
		}}
		n.run(t, func(ctx context.Context, p *prober) error {
			samples, err := p.measurePairs(ctx, pairing{1, 0, 3, 2})
			if err == nil {
				assert.InEpsilon(t, test.gbPerS, samples[0].gbPerS, 0.001, test.name)
				assert.InEpsilon(t, test.other, samples[3].gbPerS, 0.001, test.name)
			}
			return err
		})

		calls := n.bulkCalls[rankPair{0, 1}]
		require.Equal(t, test.wantBytes, slices.Max(calls), test.name)
		assert.Len(t, calls[slices.Index(calls, test.wantBytes):], test.wantCalls, test.name)
	}
}

// TestLatencyTestIsShort counts the calls, of which two make a round trip.
func TestLatencyTestIsShort(t *testing.T) {
	for distance, wantCalls := range map[time.Duration]int{0: 2 * maxRoundTrips, 4 * time.Millisecond: 28, time.Second: 2 * minRoundTrips} {
		calls := 0
		count := observerFunc(func(e observe.Event) {
			if e.Kind == observe.OperationStarted && e.Group.Subgroup && e.Group.Rank == 0 && e.Operation.Bytes == elementSize {
				calls++
			}
		})

		n := &fakeNetwork{locations: make([]string, 2), distance: func(rankPair) time.Duration { return distance }}
		n.bandwidth = func(rankPair, int) float64 { return nic / 100 }
		n.run(t, func(ctx context.Context, p *prober) error {
			pair, err := p.g.Split(ctx, 0, 0)
			if err != nil {
				return err
			}
			defer pair.Close()

			oneWay, roundTrip, err := measureLatency(ctx, pair)
			assert.InDelta(t, latency+distance, oneWay, float64(latency))
			assert.InDelta(t, 2*oneWay, roundTrip, 2)
			return err
		}, count)
		assert.Equal(t, wantCalls, calls, "distance %v", distance)
	}
}

// TestFastLink checks that the size stops growing on a link that takes no time at all.
func TestFastLink(t *testing.T) {
	n := &fakeNetwork{locations: make([]string, 1)}
	n.run(t, func(ctx context.Context, p *prober) error {
		elements, _, err := chooseSize(ctx, p.g, latency)
		assert.Equal(t, lastSize, elements)
		if err != nil {
			return err
		}

		// The latency test took longer than the bandwidth test.
		s, err := measureBandwidth(ctx, p.g, 1, 1, latency)
		assert.Positive(t, s.gbPerS)
		return err
	})
}
