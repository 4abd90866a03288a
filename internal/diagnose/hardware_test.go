package diagnose_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/diagnose"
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

// collectivesTake records the collectives of the messages from thrice.
func collectivesTake(d observe.Time) func(*observe.Record) {
	return func(r *observe.Record) {
		for seq := range uint64(3) {
			r.Operations = append(r.Operations, observe.Operation{Name: "allreduce", Seq: seq + 1, Start: second, End: second + d})
		}
	}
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
	doneBeforeTheirTurn := func(r *observe.Record) {
		collectivesTake(0)(r)
		for i := range r.Operations {
			r.Operations[i].Ahead = (40 * ms).Sub(0)
		}
	}
	interleaved := func(took observe.Time) []message { return slices.Repeat(thrice(took), 4) }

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
		{name: "a rank hardly waits, so the clocks must be off", records: link01(thrice(40*ms)).with(collectivesTake(ms), 0)},
		{name: "all ranks wait", records: link01(thrice(40*ms)).with(collectivesTake(20*ms), 0), want: slowLink},
		{name: "started collectives", records: link01(thrice(40*ms)).with(doneBeforeTheirTurn, 0), want: slowLink},
		{name: "interleaved messages", records: world(2).sends(0, 1, interleaved(4*ms)).sends(1, 0, interleaved(ms)), want: slowLink},
		{name: "within a host", records: link01(thrice(40*ms)).with(onOneHost, 0, 1)},
		{name: "the sender's CPU is busy", records: link01(thrice(40*ms)).with(waitsForCPU(0.5), 0)},
		{name: "the receiver's CPU is busy", records: link01(thrice(40*ms)).with(waitsForCPU(0.5), 1)},
		{name: "a busy CPU explains at most a factor of 4", records: link01(thrice(130*ms)).with(waitsForCPU(50), 0), want: slowLink},
		{name: "both CPUs are very busy", records: link01(thrice(70*ms)).with(waitsForCPU(3), 0, 1)},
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
