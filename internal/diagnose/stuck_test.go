package diagnose_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// called returns a group in which rank r has completed collectives with the descriptions in calls[r].
func called(calls ...[]string) group {
	return world(len(calls)).with(func(r *observe.Record) {
		for _, call := range calls[r.Group.Rank] {
			r.Collectives++
			r.Operations = append(r.Operations, observe.Operation{Name: "allreduce", Seq: r.Collectives, Call: call})
		}
	})
}

func TestMismatch(t *testing.T) {
	runDiagnosisTests(t, []diagnosisTest{
		{name: "equal calls", records: called([]string{"a", "b"}, []string{"a", "b"})},
		{name: "unknown call", records: called([]string{"a"}, []string{""})},
		{
			name:     "the minority of the first mismatch",
			records:  called([]string{"a", "b", "c"}, []string{"a", "x", "c"}, []string{"a", "x", "y"}),
			want:     []string{"world: mismatch [0]"},
			wantText: "rank 0 (node0) called b, but ranks 1, 2 called x",
		},
		{name: "a tie goes against the higher rank", records: called([]string{"a"}, []string{"b"}), want: []string{"world: mismatch [1]"}},
		{
			name:    "it explains a stall",
			records: called([]string{"a"}, nil, nil).running(1, observe.Operation{Name: "barrier", Seq: 1, Call: "b", Start: second}, 2),
			want:    []string{"world: mismatch [1]"},
		},
	})
}

func TestAbort(t *testing.T) {
	runDiagnosisTests(t, []diagnosisTest{
		{name: "by a rank", records: world(3).aborted(1), want: []string{"world: aborted [1]"}, wantText: "aborted: timed out"},
		{name: "by no single rank", records: world(3).aborted(-1), want: []string{"world: aborted []"}},
		{
			name:    "known only to one rank",
			records: slices.Concat(world(2)[:1], world(2).aborted(0)[1:]),
			want:    []string{"world: aborted [0]"},
		},
		{
			name:    "because of a missing call",
			records: world(2).inBarrier(0, 1).aborted(1),
			want:    []string{"world: aborted [1]"},
		},
		{
			name:    "another rank has not made the call either",
			records: world(3).inBarrier(0, 1).aborted(1),
			want:    []string{"world: aborted [1]", "world: missing-call [2]"},
		},
		{
			name:    "it explains a stall",
			records: world(2).inBarrier(0, 1).without(1).aborted(1),
			want:    []string{"world: aborted [1]"},
		},
	})
}

func pinged(result string) func(*observe.Record) {
	return func(r *observe.Record) { r.Wait.Ping = result }
}

func TestPartition(t *testing.T) {
	inBarrier := func() group { return world(2).inBarrier(0, 1).inBarrier(1, 0) }
	runDiagnosisTests(t, []diagnosisTest{
		{
			name:     "both ends have a record",
			records:  inBarrier().with(pinged(observe.Unreachable), 0),
			want:     []string{"world: partition [1 0]"},
			wantText: "rank 0 (node0) is waiting for rank 1 (node1) and cannot connect to it",
		},
		{name: "the peer is reachable", records: inBarrier().with(pinged(observe.Unresponsive), 0), want: []string{"world: stalled [0 1]"}},
		{
			name:    "the peer has no record",
			records: inBarrier().with(pinged(observe.Unreachable), 0).without(1),
			want:    []string{"world: stalled [1]"},
		},
	})

	t.Run("at most eight links", func(t *testing.T) {
		g := world(12)
		for rank := range g {
			g.inBarrier(rank, (rank+1)%len(g))
		}
		assert.Len(t, findings(diagnose.FromRecords(g.with(pinged(observe.Unreachable)))), 8)
	})
}

// inBackground makes the first running operation one that no caller waits for.
func inBackground(r *observe.Record) {
	r.Running[0].Background = true
	r.Wait = nil
}

// inControl makes a rank wait in a control operation, since 5 s ago.
func inControl(name string, seq uint64) func(*observe.Record) {
	return func(r *observe.Record) {
		r.Control = append(r.Control, observe.Operation{Name: name, Seq: seq, Control: true, Start: now - 5*second})
	}
}

func TestStuckControlOperations(t *testing.T) {
	agree := inControl(observe.Agree, 2)
	shrink := inControl(observe.Shrink, 0)
	returned := func(r *observe.Record) { r.Control[0].End = now }
	waitsFor1 := func(r *observe.Record) { r.Wait = &observe.Wait{Peer: 1} }

	runDiagnosisTests(t, []diagnosisTest{
		{
			name:     "agree",
			records:  world(3).with(agree, 0, 1).with(inControl(observe.Agree, 1), 2).with(returned, 2),
			want:     []string{"world: missing-call [2]"},
			wantText: "did not call agree #2,",
		},
		{
			name:    "agree needs no rank that has timed out in it or has called Shrink",
			records: world(4).with(agree, 0, 1).with(returned, 1).with(shrink, 2).with(func(r *observe.Record) { r.Control[0].Start = now }, 2),
			want:    []string{"world: missing-call [3]"},
		},
		{
			name:     "shrink after an abort",
			records:  world(4).with(shrink, 0, 1).aborted(3).without(3),
			want:     []string{"world: aborted [3]", "world: missing-call [2]"},
			wantText: "did not call shrink,",
		},
		{
			name:     "close",
			records:  world(3).with(inControl(observe.Close, 0), 0).with(waitsFor1, 0),
			want:     []string{"world: missing-call [1]"},
			wantText: "did not receive",
		},
		{name: "agree and a collective", records: world(2).with(agree, 0).inBarrier(1, 0), want: []string{"world: deadlock [0 1]"}},
		{name: "all have called it", records: world(2).with(agree), want: []string{"world: stalled [0 1]"}, wantText: "store,"},
	})
}

func TestStartedCollectives(t *testing.T) {
	crossed := func(change func(*observe.Record)) []*observe.Record {
		a := newGroup("a", 0, 1).inBarrier(0, 1).with(change, 0)
		b := newGroup("b", 0, 1).inBarrier(1, 0).with(change, 1)
		return slices.Concat(a, b)
	}
	awaitedFor := func(d observe.Time) func(*observe.Record) {
		return func(r *observe.Record) { r.Running[0].Awaited = now - d }
	}

	runDiagnosisTests(t, []diagnosisTest{
		{name: "nobody waits", records: crossed(inBackground)},
		{name: "the callers have just begun to wait", records: crossed(awaitedFor(second))},
		{name: "they have waited for long", records: crossed(awaitedFor(3 * second)), want: []string{"a: deadlock [0 1]"}},
		{
			name:    "the caller waits for a message meanwhile",
			records: world(3).inBarrier(0, 1).with(inBackground, 0).in(observe.Recv, 0, 2),
			want:    []string{"world: missing-call [2]"},
		},
	})
}

// TestOneFindingPerHang has launch rank 3 hang, and expects no finding about those that wait for it in turn.
func TestOneFindingPerHang(t *testing.T) {
	coordinator := func(g group) group {
		return g.running(0, observe.Operation{Name: observe.Recv, Peer: observe.AnyPeer, Start: now - 5*second}, noPeer)
	}

	awaitedNow := func(r *observe.Record) { r.Running[0].Awaited = now } // so that only the aborts are findings

	runDiagnosisTests(t, []diagnosisTest{
		{
			name: "grid",
			records: slices.Concat(
				newGroup("data0", 0, 2).inBarrier(0, 1),
				newGroup("data1", 1, 3).inBarrier(0, 1),
				newGroup("tensor0", 0, 1),
				newGroup("tensor1", 2, 3).inBarrier(0, 1)),
			want: []string{"tensor1: missing-call [3]"},
		},
		{
			name: "grid after a timeout",
			records: slices.Concat(
				newGroup("data0", 0, 2).aborted(1),
				newGroup("data1", 1, 3).aborted(1),
				newGroup("tensor1", 2, 3).inBarrier(0, 1).with(awaitedNow, 0).aborted(1)),
			want: []string{"data1: aborted [3]"},
		},
		{
			name:    "timeouts that blame each other",
			records: slices.Concat(newGroup("a", 2, 3).aborted(0).without(0), newGroup("b", 2, 3).aborted(1).without(1)),
			want:    []string{"a: aborted [2]", "b: aborted [3]"},
		},
		{
			name: "pipeline",
			records: world(6).in(observe.Recv, 0, 1).in(observe.Recv, 1, 2).in(observe.Send, 2, 3).
				in(observe.Recv, 4, 3).in(observe.Recv, 5, 4),
			want: []string{"world: missing-call [3]"},
		},
		{
			name:     "worker pool",
			records:  coordinator(world(4)).in(observe.Recv, 1, 0).inBarrier(2, 0),
			want:     []string{"world: missing-call [3]"},
			wantText: "recv from any rank",
		},
		{
			name:    "a victim exits, and so aborts a group of the process that hangs",
			records: slices.Concat(world(4).aborted(2).without(2), newGroup("tensor", 1, 2, 0, 3).aborted(3)),
			want:    []string{"tensor: aborted [3]"},
		},
		{name: "all workers are busy", records: coordinator(world(4))},
		{
			name:    "it listens on another goroutine",
			records: coordinator(newGroup("world", 3, 1, 2)).inBarrier(1, 0).inBarrier(2, 0),
			want:    []string{"world: missing-call [3]"},
		},
	})
}

func TestMissingCall(t *testing.T) {
	startedAgo := func(d observe.Time) func(*observe.Record) {
		return func(r *observe.Record) { r.Running[0].Start = now - d }
	}

	runDiagnosisTests(t, []diagnosisTest{
		{
			name:     "collective",
			records:  world(4).inBarrier(0, 3).inBarrier(2, noPeer),
			want:     []string{"world: missing-call [1 3]"},
			wantText: "ranks 1, 3 did not call barrier #1, for which rank 0 (node0) has waited 5.0 s",
		},
		{name: "not yet stuck", records: world(2).inBarrier(0, 1).with(startedAgo(2*second-1), 0)},
		{name: "just stuck", records: world(2).inBarrier(0, 1).with(startedAgo(2*second), 0), want: []string{"world: missing-call [1]"}},
		{
			name:     "send",
			records:  world(2).in(observe.Recv, 0, 1),
			want:     []string{"world: missing-call [1]"},
			wantText: "rank 1 (node1) did not call the counterpart of recv #1",
		},
		{name: "nobody waits for a started receive", records: world(2).in(observe.Recv, 0, 1).with(inBackground, 0)},
		{
			name:     "the second of two messages",
			records:  world(3).in(observe.Recv, 0, 1).in(observe.Send, 0, 2).in(observe.Send, 1, 0),
			want:     []string{"world: missing-call [2]"},
			wantText: "the counterpart of send #1",
		},
		{
			name:    "the peer sends to another rank",
			records: world(3).in(observe.Recv, 0, 1).in(observe.Send, 1, 2),
			want:    []string{"world: missing-call [2]"},
		},
		{
			name:    "only the ranks that are not stuck themselves",
			records: world(3).inBarrier(0, 1).in(observe.Recv, 1, 0),
			want:    []string{"world: missing-call [2]"},
		},
		{
			name: "once, in the group that two others depend on",
			records: slices.Concat(
				newGroup("a", 0, 2).inBarrier(0, 1),
				newGroup("b", 1, 2).inBarrier(0, 1),
				newGroup("c", 2, 3).inBarrier(0, 1)),
			want: []string{"c: missing-call [3]"},
		},
	})
}

func TestDeadlock(t *testing.T) {
	ring := world(10)
	for rank := range ring {
		ring.in(observe.Recv, rank, (rank+1)%len(ring))
	}

	runDiagnosisTests(t, []diagnosisTest{
		{
			name:     "two sends",
			records:  world(2).in(observe.Send, 0, 1).in(observe.Send, 1, 0),
			want:     []string{"world: deadlock [0 1]"},
			wantText: "deadlock of ranks 0, 1: rank 0 waits in send #1 for rank 1, rank 1 waits in send #1 for rank 0;",
		},
		{
			// The Peer of a collective is 0, which does not make it the counterpart of rank 0's receive.
			name:    "a receive and a collective",
			records: world(2).in(observe.Recv, 0, 1).inBarrier(1, 0),
			want:    []string{"world: deadlock [0 1]"},
		},
		{
			name:    "a send to the wrong rank",
			records: world(3).in(observe.Recv, 0, 1).in(observe.Send, 1, 2).in(observe.Recv, 2, 0),
			want:    []string{"world: deadlock [0 1 2]"},
		},
		{
			name:    "ranks outside the cycle",
			records: world(4).in(observe.Recv, 0, 1).in(observe.Recv, 1, 2).in(observe.Recv, 2, 1).without(3),
			want:    []string{"world: deadlock [1 2]"},
		},
		{
			name:     "at most eight steps",
			records:  ring,
			want:     []string{"world: deadlock [0 1 2 3 4 5 6 7 8 9]"},
			wantText: "rank 7 waits in recv #1 for rank 8; reorder",
		},
		{
			name:     "across groups",
			records:  slices.Concat(newGroup("a", 3, 4).inBarrier(0, 1), newGroup("b", 3, 4).inBarrier(1, 0)),
			want:     []string{"a: deadlock [3 4]"},
			wantText: "deadlock across groups: rank 3 waits in barrier #1 for rank 4, rank 4 waits",
		},
		{
			name: "a group that depends on it",
			records: slices.Concat(
				newGroup("a", 0, 1).in(observe.Recv, 0, 1).in(observe.Recv, 1, 0),
				newGroup("b", 2, 0).inBarrier(0, 1)),
			want: []string{"a: deadlock [0 1]"},
		},
		{
			// Launch rank 1 is stuck in both groups, on different goroutines.
			name: "the same group takes precedence",
			records: slices.Concat(
				newGroup("a", 0, 1).in(observe.Recv, 0, 1).in(observe.Recv, 1, 0),
				newGroup("b", 1, 2).inBarrier(0, 1)),
			want: []string{"a: deadlock [0 1]", "b: missing-call [2]"},
		},
	})
}

func TestUnexplainedStall(t *testing.T) {
	inBarrier := func() group { return world(2).inBarrier(0, 1).inBarrier(1, 0) }
	receivedAgo := func(d observe.Time) func(*observe.Record) {
		return func(r *observe.Record) {
			r.Spans = observe.Spans{{Stage: observe.Receiving, Start: now - d, End: now - d}}
		}
	}

	runDiagnosisTests(t, []diagnosisTest{
		{name: "the CPUs are overloaded", records: world(2).inBarrier(0, 1).inBarrier(1, noPeer).with(waitsForCPU(10))},
		{
			name:     "all wait for each other",
			records:  inBarrier(),
			want:     []string{"world: stalled [0 1]"},
			wantText: "barrier #1 has run for 5.0 s on ranks 0, 1 although all ranks have called it; the transfer is very large",
		},
		{name: "matching messages", records: world(2).in(observe.Send, 0, 1).in(observe.Recv, 1, 0), want: []string{"world: stalled [0 1]"}},
		{name: "data is flowing", records: inBarrier().with(receivedAgo(2*second-1), 1)},
		{name: "data has stopped", records: inBarrier().with(receivedAgo(2*second), 1), want: []string{"world: stalled [0 1]"}},
		{
			name:     "local work",
			records:  world(4).inBarrier(0, 1).inBarrier(1, noPeer).inBarrier(2, 2).with(func(r *observe.Record) { r.Collectives = 1 }),
			want:     []string{"world: stalled [1 2]"},
			wantText: "the time goes to local work",
		},
		{
			name:     "the peer has no record",
			records:  world(2).in(observe.Recv, 0, 1).without(1),
			want:     []string{"world: stalled [1]"},
			wantText: "recv #1 is stuck on rank 0 (node0), and there is no record of rank 1\n",
		},
		{
			name:    "only in the group that has the cause",
			records: slices.Concat(newGroup("a", 0, 1).inBarrier(0, 1), newGroup("b", 1, 2).inBarrier(0, 1).inBarrier(1, 0)),
			want:    []string{"b: stalled [1 2]"},
		},
	})
}
