package record

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
)

func TestCloseCompletesTheTallies(t *testing.T) {
	const calls = 5001 // not a multiple of the stride

	f := newFixture()
	allReduce := &Template{Fingerprint: wire.Fingerprint{Collective: uint8(schedule.AllReduce)}}
	count := func() {
		f.End(&Collective{Template: allReduce, TallyBytes: 8}, nil)
		f.End(&Collective{Template: allReduce, TallyBytes: 1 << 20}, nil)
		f.CountMessage(true, 2, 100, Mode{}, 0)
		f.End(&Collective{SentEnds: []int{0, 4, 12}, ReceivedEnds: []int{0, 0, 12}, TallyBytes: 12}, nil)
	}
	assert.Zero(t, testing.AllocsPerRun(calls-1, count), "only the warm-up may allocate")
	f.Close()

	tallies := f.ledger.accountAt(observe.Now()).Traffic[0].Tallies
	for i := range tallies {
		tallies[i].Steady = observe.Interval{}
	}
	assert.Equal(t, []observe.Tally{
		{Name: "allreduce", Class: 2, Calls: calls, Bytes: calls << 20},
		{Name: "send", Peer: 2, Calls: calls, Bytes: calls * 100},
		{Name: "alltoallv", Calls: calls, Bytes: calls * 12, Sent: []int64{0, calls * 4, calls * 8}, Received: []int64{0, 0, calls * 12}},
		{Name: "allreduce", Calls: calls, Bytes: calls * 8},
	}, tallies)
}

func TestSteadyIntervalOmitsBothEnds(t *testing.T) {
	var tally tally
	for call := range int64(100) {
		tally.addStamp(stamp{counts: counts{calls: call + 1}, at: at(time.Duration(call+1) * ms)})
	}
	assert.Equal(t, observe.Interval{Start: at(16 * ms), End: at(98 * ms), Calls: 82}, tally.steady())
}

// TestOverlapIsIndependentOfTheNetwork starts three buckets per step, the last of them just before it waits for all.
func TestOverlapIsIndependentOfTheNetwork(t *testing.T) {
	const bucket = 1 << 20

	for _, blocked := range []time.Duration{ms, 500 * ms} {
		f := newFixture()
		now := time.Duration(0)
		for range 2 {
			var started []Started
			for range 3 {
				now += 10 * ms
				started = append(started, f.BeginOverlap(bucket, at(now)))
			}
			for _, s := range started {
				f.EndOverlap(s, at(now))
				f.wait(1, now, now+blocked)
				now += blocked
			}
		}

		traffic := f.ledger.accountAt(at(now)).Traffic
		require.Len(t, traffic, 1)
		assert.EqualValues(t, 2*2*bucket, traffic[0].Overlapped)
		assert.Equal(t, 2*20*ms, traffic[0].Window)
	}
}

func TestNumberOfGroupsIsBounded(t *testing.T) {
	f := newFixture()
	for size := range 2 * maxGroups {
		f.ledger.trafficOf(&observe.Group{Name: "subgroup", Size: size + 1})
	}
	assert.Len(t, f.ledger.accountAt(at(0)).Traffic, maxGroups)
}
