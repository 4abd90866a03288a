package view

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
)

func TestDroppedSpansAreUnknown(t *testing.T) {
	records := ringTrace(4, 6, resource{1, 2})
	for _, r := range records {
		r.Spans = r.Spans[len(r.Spans)-4:]
		r.SpansDropped = true
	}

	e := excerptOf(t, records, 1)
	a := analyze(e)
	duration := float64(e.collective.Duration)
	assert.Greater(t, a.Unknown, duration/2)

	explained := a.Unknown
	for _, g := range a.Gains {
		explained += g.Critical
		if g.From == g.To {
			assert.Less(t, g.Critical, duration/100, "the work of rank %d", g.From)
		}
	}
	assert.InEpsilon(t, duration, explained, 1e-9)
}

// TestSpansBeforeTheirTurn checks a started collective that has done its work behind an earlier one.
func TestSpansBeforeTheirTurn(t *testing.T) {
	records := ringTrace(4, 6, resource{1, 2})
	for _, r := range records {
		o := &r.Operations[0]
		o.Ahead = o.Duration()
		o.Start = o.End
	}

	e := excerptOf(t, records, 1)
	for _, r := range e.records {
		assert.GreaterOrEqual(t, r.Spans[0].Start, observe.Time(0))
	}
	assert.Equal(t, resource{1, 2}, analyze(e).Gains[0].resource)
}

// TestAnalysisWithoutSpans checks the critical path of a flight record in shared memory.
func TestAnalysisWithoutSpans(t *testing.T) {
	members := []int{0, 1}
	early, late := newRecord("world", members, 0, 2000), newRecord("world", members, 1, 2000)
	stall := observe.Stall{Peer: 1, Start: 1010, End: 1900}
	early.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Start: 1000, End: 1950, Stall: stall}}
	late.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Start: 1800, End: 1940}}
	records := []*observe.Record{early, late}

	a := analyze(excerptOf(t, records, 1))
	assert.Equal(t, [2]int64{800, 1}, a.Path[0], "starts with the late rank")
	assert.Equal(t, resource{1, 1}, a.Gains[0].resource)
	assert.Zero(t, a.Unknown)

	late.Operations = nil
	late.Collectives = 1
	assert.Equal(t, [2]int64{899, 1}, analyze(excerptOf(t, records, 1)).Path[0], "an untimed call happens when the wait for it ends")
	assert.Greater(t, excerptOf(t, records, 1).spaceSteps(3)[1], observe.Time(899), "the steps follow that call")

	late.Dropped = 1
	assert.EqualValues(t, 890, analyze(excerptOf(t, records, 1)).Unknown)

	early.Group.Transport = "tcp" // where the time may be the link's
	assert.Empty(t, analyze(excerptOf(t, records, 1)).Gains)
}

// TestStallBeforeMessages checks a hierarchical collective, in which a rank waits in shared memory and then sends.
func TestStallBeforeMessages(t *testing.T) {
	members := []int{0, 1, 2}
	early, late := newRecord("world", members, 0, 2000), newRecord("world", members, 1, 2000)
	stall := observe.Stall{Peer: 1, Start: 1010, End: 1900}
	early.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Start: 1000, End: 1950, Stall: stall}}
	early.Spans = observe.Spans{{Seq: 1, Stage: observe.Sending, Peer: 2, Start: 1910, End: 1920}}
	late.Operations = []observe.Operation{{Name: "allreduce", Seq: 1, Start: 1800, End: 1940}}

	a := analyze(excerptOf(t, []*observe.Record{early, late}, 1))
	assert.Equal(t, [2]int64{800, 1}, a.Path[0], "starts with the late rank")
}

func TestStepTimes(t *testing.T) {
	const steps = 6
	records := ringTrace(4, steps, resource{1, 2})
	want := make([]observe.Time, steps+1)
	for _, r := range records {
		for _, s := range r.Spans {
			if s.Stage == observe.Receiving {
				want[s.Index+1] = max(want[s.Index+1], s.End-1) // the collective starts at 1
			}
		}
	}

	times, err := excerptOf(t, records, 1).stepTimes()
	require.NoError(t, err)
	assert.Equal(t, &stepTimes{Ends: want, Measured: true}, times)

	records[0].SpansDropped = true
	times, err = excerptOf(t, records, 1).stepTimes()
	require.NoError(t, err)
	assert.False(t, times.Measured)

	_, err = excerptOf(t, records[1:], 1).stepTimes()
	assert.ErrorContains(t, err, "only 3 have a record")
}

func TestShapeFromPositions(t *testing.T) {
	records := ringTrace(4, 1, resource{})
	for rank, r := range records {
		r.Group.Position = observe.Position{Host: 1 - rank%2, Ring: []int{2, 0, 3, 1}[rank], Rail: rank / 2, Shared: true}
		r.Group.Position.Site = fmt.Sprint(rank % 2)
	}

	shape, err := newTraces(records)[0].shape(&observe.Plan{Root: 3, Reordered: true})
	require.NoError(t, err)
	assert.Equal(t, schedule.Shape{
		Ranks:  4,
		Root:   3,
		Hosts:  [][]int{{1, 3}, {0, 2}},
		Rails:  []int{0, 0, 1, 1},
		Sites:  []string{"0", "1", "0", "1"},
		Shared: true,
		Order:  []int{1, 3, 0, 2},
	}, shape)
}

// TestPlanMatchesMessages compares the replay of a real broadcast with the messages that it sent. Its root is not 0.
func TestPlanMatchesMessages(t *testing.T) {
	var events observe.Trace
	allreducetest.Run(t, 5, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.Broadcast(ctx, g, make([]byte, 1<<18), 3)
	}, allreducetest.Configure(func(c *allreduce.Config) {
		c.Observer = &events
		c.Tuning.Algorithm = "broadcast:binomial"
	}))

	e := excerptOf(t, events.Records(), 1)
	var sent, planned []string
	for _, m := range observe.Messages(e.records) {
		if m.Send.Bytes > 1<<10 { // ranks also exchange their fingerprints
			sent = append(sent, fmt.Sprint(m.Recv.Peer, "→", m.Send.Peer))
		}
	}
	p, err := e.plan()
	require.NoError(t, err)
	for _, r := range p.Rounds {
		for _, transfer := range r.Transfers {
			planned = append(planned, fmt.Sprint(transfer.From, "→", transfer.To))
		}
	}

	slices.Sort(sent)
	assert.ElementsMatch(t, slices.Compact(sent), planned)
}
