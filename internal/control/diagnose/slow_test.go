package diagnose_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/control/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

func onOneHost(r *observe.Record) { r.Group.Host = "node" }

func pinnedTo(cpu int) func(*observe.Record) {
	return func(r *observe.Record) { r.PinnedCPU = &cpu }
}

// waitsForCPU sets the time that a rank has waited for a CPU, relative to its CPU time.
func waitsForCPU(ratio float64) func(*observe.Record) {
	return func(r *observe.Record) { r.CPUWait = ratio }
}

func TestSharedCPU(t *testing.T) {
	runDiagnosisTests(t, []diagnosisTest{
		{name: "on different hosts", records: world(2).with(pinnedTo(3))},
		{
			name:     "on one host",
			records:  world(6).with(onOneHost).with(pinnedTo(7), 0, 3).with(pinnedTo(5), 1, 2).with(pinnedTo(6), 4),
			want:     []string{"world: shared-cpu [0 3]", "world: shared-cpu [1 2]"},
			wantText: "ranks 0, 3 are pinned to the same CPU (CPU 7 of node)",
		},
	})

	t.Run("at most eight CPUs", func(t *testing.T) {
		g := world(20).with(onOneHost).with(func(r *observe.Record) { r.PinnedCPU = new(r.Group.Rank / 2) })
		assert.Len(t, findings(diagnose.FromRecords(g)), 8)
	})
}

// A message is one transfer of a collective. It starts when the previous one on its link has arrived.
type message struct {
	seq   uint64
	bytes int
	took  observe.Time
	// The sender or the receiver posts it this much later than the other.
	senderLate, receiverLate observe.Time
}

// eachTaking returns one message of 1 MB per collective.
func eachTaking(durations ...observe.Time) (messages []message) {
	for i, d := range durations {
		messages = append(messages, message{seq: uint64(i + 1), bytes: 1e6, took: d})
	}
	return messages
}

// thrice returns just enough messages to measure a link.
func thrice(d observe.Time) []message { return eachTaking(d, d, d) }

// sends records messages between two ranks.
func (g group) sends(from, to int, messages []message) group {
	posted := second
	for i, m := range messages {
		arrived := posted + m.senderLate + m.receiverLate + m.took
		send := observe.Span{Seq: m.seq, Stage: observe.Sending, Peer: to, Index: i, Bytes: m.bytes, End: arrived}
		recv := observe.Span{Seq: m.seq, Stage: observe.Receiving, Peer: from, Index: i, Bytes: m.bytes, End: arrived}

		// Unless it is late, a rank posts all its messages at the start.
		send.Start, recv.Start = second, second
		if m.senderLate > 0 {
			send.Start = posted + m.senderLate
		}
		if m.receiverLate > 0 {
			recv.Start = posted + m.receiverLate
		}

		g[from].Spans = append(g[from].Spans, send)
		g[to].Spans = append(g[to].Spans, recv)
		posted = arrived
	}
	return g
}

func TestSlowLinkThresholds(t *testing.T) {
	slowLink := []string{"world: slow-link [0 1]"}
	// The other links carry 1 MB in 10 ms.
	link01 := func(messages []message) group {
		return world(3).sends(0, 1, messages).sends(1, 2, thrice(10*ms)).sends(2, 0, thrice(10*ms))
	}
	each := func(messages []message, change func(*message)) []message {
		for i := range messages {
			change(&messages[i])
		}
		return messages
	}
	ofOneCollective := func(n int) []message { return slices.Repeat(eachTaking(40*ms), n) }
	small := func(m *message) { m.bytes, m.seq = 1e3, m.seq+3 }

	runDiagnosisTests(t, []diagnosisTest{
		{
			name:     "less than a third",
			records:  link01(thrice(40 * ms)),
			want:     slowLink,
			wantText: "rank 0 (node0) sends to rank 1 (node1) at 200 Mbit/s while both are ready; other links reach 800 Mbit/s",
		},
		{name: "more than a third", records: link01(thrice(29 * ms))},
		{name: "not every time", records: link01(eachTaking(40*ms, 40*ms, 40*ms, 10*ms))},
		{name: "too few samples", records: link01(eachTaking(40*ms, 40*ms))},
		{name: "two samples of one collective", records: link01(ofOneCollective(64))},
		{name: "three samples of one collective", records: link01(ofOneCollective(96)), want: slowLink},
		{name: "small messages do not count", records: link01(slices.Concat(thrice(40*ms), each(thrice(1), small))), want: slowLink},
		{name: "the sender is late", records: link01(each(thrice(10*ms), func(m *message) { m.senderLate = second }))},
		{name: "the receiver is late", records: link01(each(thrice(10*ms), func(m *message) { m.receiverLate = second }))},
		{name: "within a host", records: link01(thrice(40*ms)).with(onOneHost, 0, 1)},
		{name: "the sender's CPU is busy", records: link01(thrice(40*ms)).with(waitsForCPU(0.5), 0)},
		{name: "the receiver's CPU is busy", records: link01(thrice(40*ms)).with(waitsForCPU(0.5), 1)},
		{name: "a busy CPU explains at most a factor of 4", records: link01(thrice(130*ms)).with(waitsForCPU(50), 0), want: slowLink},
		{name: "a negative wait for the CPU", records: link01(thrice(29 * ms)).with(waitsForCPU(-0.5))},
		{name: "too short to tell", records: world(2).sends(0, 1, thrice(4*ms)).sends(1, 0, thrice(ms))},
		{
			name:    "links with few samples do not set the standard",
			records: world(4).sends(0, 1, thrice(40*ms)).sends(1, 0, thrice(10*ms)).sends(2, 3, eachTaking(ms)).sends(3, 2, eachTaking(ms)),
			want:    slowLink,
		},
		{
			name:     "an arrival that seems to precede the send",
			records:  world(2).sends(0, 1, thrice(40*ms)).sends(1, 0, each(thrice(-ms), func(m *message) { m.senderLate = second })),
			want:     slowLink,
			wantText: "other links reach 8000000 Mbit/s",
		},
	})

	t.Run("at most eight links", func(t *testing.T) {
		g := world(11)
		for rank := 1; rank < len(g); rank++ {
			g.sends(rank, 0, thrice(40*ms)).sends(0, rank, thrice(10*ms))
		}
		assert.Len(t, findings(diagnose.FromRecords(g)), 8)
	})
}

// steps returns a group that has run count collectives, one per period. A rank arrives late in them
// by the result of late, and all ranks end 1 ms after the last has arrived.
func steps(size, count int, period observe.Time, late func(rank, seq int) observe.Time) group {
	return world(size).with(func(r *observe.Record) {
		r.Collectives = uint64(count)
		for seq := 1; seq <= count; seq++ {
			due := observe.Time(seq) * period
			o := observe.Operation{Name: "allreduce", Seq: uint64(seq), Start: due + late(r.Group.Rank, seq)}
			for rank := range size {
				o.End = max(o.End, due+late(rank, seq)+ms)
			}
			r.Operations = append(r.Operations, o)
		}
	})
}

// lateIn makes rank 0 late by d in the first n collectives.
func lateIn(n int, d observe.Time) func(rank, seq int) observe.Time {
	return func(rank, seq int) observe.Time {
		if rank == 0 && seq <= n {
			return d
		}
		return 0
	}
}

// plus adds rank 1's lateness d in the collectives from first to last.
func plus(late func(rank, seq int) observe.Time, first, last int, d observe.Time) func(rank, seq int) observe.Time {
	return func(rank, seq int) observe.Time {
		if rank == 1 && first <= seq && seq <= last {
			return d
		}
		return late(rank, seq)
	}
}

var straggler = []string{"world: straggler [0]"}

func TestStragglerThresholds(t *testing.T) {
	const period = 100 * ms
	always := lateIn(10, 50*ms)

	runDiagnosisTests(t, []diagnosisTest{
		{
			name:     "five times",
			records:  steps(3, 6, period, lateIn(5, 50*ms)),
			want:     straggler,
			wantText: "50 ms late in 83% of collectives (5 of 6)",
		},
		{name: "four times", records: steps(3, 6, period, lateIn(4, 50*ms))},
		{name: "by 5 ms", records: steps(3, 10, 10*ms, lateIn(10, 5*ms)), want: straggler},
		{name: "by 4 ms", records: steps(3, 10, 10*ms, lateIn(10, 4*ms))},
		{name: "by a small part of the time", records: steps(3, 10, second, always)},
		{name: "another rank is often late", records: steps(3, 13, period, plus(always, 11, 13, 50*ms))},
		{name: "another rank is slightly late", records: steps(5, 10, period, plus(always, 1, 10, 20*ms)), want: straggler},
		{name: "another rank pauses once", records: steps(3, 11, 400*ms, plus(always, 11, 11, 390*ms)), want: straggler},
		{name: "other delays are short", records: steps(3, 20, period, plus(always, 11, 20, 6*ms)), want: straggler},
		{name: "other delays are negligible", records: steps(3, 20, 10*ms, plus(lateIn(10, 5*ms), 11, 20, 4*ms)), want: straggler},
		{name: "a busy CPU explains the delay", records: steps(3, 10, 10*ms, lateIn(10, 9*ms)).with(waitsForCPU(1), 0)},
		{name: "a busy CPU explains the share", records: steps(3, 10, 400*ms, always).with(waitsForCPU(1), 0)},
		{
			name:    "behind a slow link",
			records: steps(3, 10, period, always).sends(1, 2, thrice(40*ms)).sends(2, 1, thrice(10*ms)),
			want:    []string{"world: slow-link [1 2]"},
		},
		{
			name:    "next to another finding",
			records: steps(3, 10, period, always).aborted(2),
			want:    []string{"world: aborted [2]", "world: straggler [0]"},
		},
	})

	t.Run("at most eight ranks", func(t *testing.T) {
		g := steps(30, 10, period, func(rank, seq int) observe.Time { return always(rank/10, seq) })
		assert.Len(t, findings(diagnose.FromRecords(g)), 8)
	})
}

// TestStragglerEvidence checks which collectives count. A collective that a record lacks must not be
// mistaken for one in which the rank did not have to wait.
func TestStragglerEvidence(t *testing.T) {
	late := func() group { return steps(5, 10, 100*ms, lateIn(10, 50*ms)) }
	eachOperation := func(change func(*observe.Operation)) func(*observe.Record) {
		return func(r *observe.Record) {
			for i := range r.Operations {
				change(&r.Operations[i])
			}
		}
	}
	running := func(name string) func(*observe.Record) {
		return func(r *observe.Record) { r.Running = []observe.Operation{{Name: name, Seq: 10}} }
	}

	runDiagnosisTests(t, []diagnosisTest{
		{
			name:     "the straggler never waits and is not timed",
			records:  late().with(eachOperation(func(o *observe.Operation) { o.Start, o.End = 0, 0 }), 0),
			want:     straggler,
			wantText: "51 ms late",
		},
		{
			name:    "the elapsed time comes from the longest record",
			records: steps(5, 10, second, lateIn(10, 50*ms)).with(func(r *observe.Record) { r.Operations = r.Operations[9:] }, 4),
		},
		{name: "broadcasts do not synchronize", records: late().with(eachOperation(func(o *observe.Operation) { o.Name = "broadcast" }))},
		{
			name:     "a record has dropped some",
			records:  late().with(func(r *observe.Record) { r.DropOperations(3) }, 1),
			want:     straggler,
			wantText: "(7 of 7)",
		},
		{
			name:     "a record is older",
			records:  late().with(func(r *observe.Record) { r.Collectives, r.Operations = 8, r.Operations[:8] }, 1),
			want:     straggler,
			wantText: "(8 of 8)",
		},
		{name: "the last is running", records: late().with(running("allreduce"), 1), want: straggler, wantText: "(9 of 9)"},
		{name: "a send is running", records: late().with(running(observe.Send), 1), want: straggler, wantText: "(10 of 10)"},
	})
}
