package flight_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	gotrace "runtime/trace"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/observe"
)

func TestWhichCollectivesAreTimed(t *testing.T) {
	r := newRank(t).start()
	r.cfg.Log.SetWaitingFor(1) // as during the bootstrap
	r.run(small, 1)
	r.run(large, 1)
	r.run(small, 1)
	r.cfg.Log.Begin(t.Context(), small, true) // on a GPU
	r.end(small, nil)
	r.begin(small)
	r.cfg.Log.SetWaitingFor(1)
	r.end(small, nil)
	r.run(small, 1)

	operations := r.Record(record.RingSize).Operations
	want := []string{"barrier #1", "barrier #2 timed", "barrier #3", "barrier #4 timed", "barrier #5 timed", "barrier #6"}
	assert.Equal(t, want, describe(operations))
	for _, o := range operations {
		assert.Equal(t, fmt.Sprint("barrier #", o.Seq), o.Call)
	}
}

func TestEvents(t *testing.T) {
	failure := errors.New("failure")
	var events []observe.Event
	r := newRank(t)
	r.cfg.Observer = observer{f: func(e observe.Event) {
		if e.Kind == observe.OperationEnded {
			r.Record(1) // must not deadlock
		}
		events = append(events, e)
	}}

	r.start()
	assert.True(t, r.cfg.Log.Observed())
	r.send(7)
	r.begin(small)
	r.end(small, failure)
	r.abort(0)
	require.NoError(t, r.close())

	var kinds []observe.Kind
	for _, e := range events {
		kinds = append(kinds, e.Kind)
		assert.Equal(t, r.cfg.Group, *e.Group)
	}
	require.Equal(t, []observe.Kind{
		observe.GroupOpened,
		observe.OperationStarted, observe.OperationEnded,
		observe.OperationStarted, observe.OperationEnded,
		observe.GroupAborted, observe.GroupClosed,
	}, kinds)
	assert.Equal(t, failure, events[4].Err)
	assert.ErrorContains(t, events[5].Err, "out of coffee")
}

// TestSpans checks that spans cost nothing unless an observer wants them.
func TestSpans(t *testing.T) {
	for _, wanted := range []bool{false, true} {
		var got bool
		r := newRank(t)
		r.cfg.Observer = observer{spans: wanted, f: func(e observe.Event) { got = got || e.Kind == observe.SpanEnded }}
		r.start()

		r.cfg.Log.Tracer.Begin(observe.Reducing, 1, 8)
		r.cfg.Log.Tracer.End(observe.Reducing, 1)
		assert.Equal(t, wanted, r.cfg.Log.Tracer.Subscriber != nil)
		assert.Equal(t, wanted, got)
	}
}

func TestExecutionTrace(t *testing.T) {
	if gotrace.IsEnabled() {
		t.Skip("the test binary is being traced")
	}
	r := newRank(t).start()

	var execution bytes.Buffer
	require.NoError(t, gotrace.Start(&execution))
	r.run(small, 1)
	gotrace.Stop()
	assert.True(t, bytes.Contains(execution.Bytes(), []byte("ringo.barrier")), "no region in the execution trace")
}

func TestRecordingDoesNotAllocate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRank(t).start()
		synctest.Wait() // the background tasks allocate as they start

		assert.Zero(t, testing.AllocsPerRun(1000, func() {
			r.run(large, 1)
			r.run(small, 1)
			r.send(1)
		}))
	})
}

func TestRunningOperations(t *testing.T) {
	r := newRank(t).start()
	r.pending = []observe.Operation{{Name: observe.Send, Seq: 1}, {Name: observe.Recv, Seq: 2}, {Name: observe.Recv, Seq: 3}}
	r.run(large, 1)
	r.begin(large)

	got := r.Record(2)
	assert.EqualValues(t, 2, got.Collectives)
	assert.Equal(t, []string{"barrier #2 timed", "send #1", "recv #2"}, describe(got.Running))
	assert.Equal(t, []string{"barrier #1 timed"}, describe(got.Operations))
}

func TestWait(t *testing.T) {
	receive := []observe.Operation{{Name: observe.Recv, Peer: 1}}
	started := []observe.Operation{{Name: observe.Recv, Peer: 1, Background: true}}
	for _, test := range []struct {
		name                   string
		waitingFor             int
		collective, background bool
		pending                []observe.Operation
		want                   *observe.Wait
	}{
		{name: "in a collective", waitingFor: 0, collective: true, want: &observe.Wait{Peer: 0}},
		{name: "in a receive", waitingFor: 1, pending: receive, want: &observe.Wait{Peer: 1}},
		{name: "in local work", waitingFor: -1, collective: true},
		{name: "nobody waits for a started receive", waitingFor: 1, pending: started},
		{name: "nobody waits for a started collective", waitingFor: 1, collective: true, background: true},
		{name: "in a receive during that", waitingFor: 0, collective: true, background: true, pending: receive, want: &observe.Wait{Peer: 1}},
	} {
		r := newRank(t).start()
		r.cfg.Log.SetWaitingFor(test.waitingFor)
		r.pending = test.pending
		r.cfg.Log.SetOnWorker(test.background)
		if test.collective {
			r.begin(small)
		}
		assert.Equal(t, test.want, r.Record(1).Wait, test.name)
	}
}

func TestControlOperations(t *testing.T) {
	var events int
	r := newRank(t)
	r.cfg.Observer = observer{f: func(observe.Event) { events++ }}
	r.start()
	agree := func(result error) (running []string) {
		assert.Equal(t, result, r.cfg.Log.Control(t.Context(), observe.Agree, func() error {
			running = describe(r.Record(1).Blocking())
			return result
		}))
		return running
	}

	assert.Equal(t, []string{"agree #1 timed"}, agree(context.DeadlineExceeded))
	assert.Equal(t, []string{"agree #1 timed"}, agree(nil), "it resumes the agreement")
	assert.Equal(t, []string{"agree #2 timed"}, agree(nil))
	assert.Empty(t, r.Record(1).Blocking())

	for range 20 {
		agree(nil)
	}
	assert.Len(t, r.Record(1).Control, 8)

	require.NoError(t, r.close())
	events = 0
	agree(nil)
	assert.Zero(t, events, "GroupClosed must be the last event")
}

func TestAbortInRecord(t *testing.T) {
	r := newRank(t).start()
	assert.Nil(t, r.Record(1).Abort)
	r.abort(1)
	assert.Equal(t, &observe.Abort{Rank: 1, Error: "rank 1: out of coffee"}, r.Record(1).Abort)
}

func TestUntimedHistory(t *testing.T) {
	r := newRank(t).start()
	r.run(large, 1)
	r.run(small, 20)
	r.send(99)
	r.run(large, 1)

	want := []string{"barrier #1 timed"}
	for seq := 2; seq <= 21; seq++ {
		want = append(want, fmt.Sprint("barrier #", seq))
	}
	want = append(want, "send #99 timed", "barrier #22 timed")
	assert.Equal(t, want, describe(r.Record(record.RingSize).Operations))
}

func TestDropped(t *testing.T) {
	r := newRank(t).start()
	r.run(large, 2)
	r.send(99)
	r.run(large, record.RingSize-3)
	assert.Zero(t, r.Record(record.RingSize).Dropped)

	r.run(large, 3) // overwrites the send last, whose sequence number does not count
	got := r.Record(record.RingSize)
	assert.Len(t, got.Operations, record.RingSize)
	assert.EqualValues(t, 2, got.Dropped)

	got = r.Record(10)
	assert.Len(t, got.Operations, 10)
	assert.Equal(t, got.Collectives-10, got.Dropped)
}

func TestLatestSpans(t *testing.T) {
	r := newRank(t).start()
	for peer := range 3 {
		r.cfg.Log.Tracer.BeginPeer(observe.Sending, 1, peer, record.MinTimed)
		r.cfg.Log.Tracer.End(observe.Sending, 1)
	}

	assert.Len(t, r.Record(4).Spans, 3)
	assert.False(t, r.Record(3).SpansDropped)
	assert.True(t, r.Record(2).SpansDropped)
	spans := r.Record(1).Spans
	require.Len(t, spans, 1)
	assert.Equal(t, 2, spans[0].Peer)
}
