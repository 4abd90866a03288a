package program

import (
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// A Sequence is a list of steps that a rank runs in order. It does not depend on the length of the buffers.
//
// A long call runs it once per piece, which is the same range of bytes of every chunk. To keep a rank from
// waiting for a message that its peer is only just writing, the steps of one pass work on different pieces.
// In a pairwise AllReduce, pass i does this:
//
//	lag 0  send piece i of the inputs
//	lag 1  reduce piece i-1 of the own chunk, and send the result
//	lag 2  receive piece i-2 of the other results
type Sequence struct {
	Steps []Step
	// Copies lists the chunks that move unchanged from the source to the result. No step depends on that.
	Copies []int32
	// Sends and Receives list the messages of the steps. Those of one peer are in order. NumMessages counts both.
	Sends, Receives []*Message
	NumMessages     int
	// Peers lists the other ends of all messages, in ascending order.
	Peers []int
	// ScratchBufs is the number of scratch buffers. The N of a scratch buffer's Location is less than that.
	ScratchBufs int
	// MaxLag is the largest Lag of any step.
	MaxLag int
	// OneHop is set if the steps are sends from the source, followed by either receives into the result or a single
	// reduction of messages and the source into the result.
	OneHop bool
}

// A Step sends, copies or reduces one piece of one chunk.
type Step struct {
	Kind  Kind  // Send, Copy or Reduce; a receive is a Copy whose operand is a message
	Chunk int32 // index in Program.Chunks
	// Lag is the number of pieces by which the step is behind. In pass i, the step works on piece i-Lag.
	Lag int
	// From lists the operands: one for Send and Copy, and one or more in reduction order for Reduce.
	From []Operand
	// To is the destination of a Copy or Reduce.
	To Location
	// Finish marks a Reduce that completes the chunk and applies the operator's final step.
	Finish bool

	// Messages lists the messages of a Send, which all have the same contents.
	Messages []*Message
	// Overwritten marks a Send from the source whose data a later step may overwrite, if the call is in
	// place, before the receivers have read it.
	Overwritten bool
}

// An Operand is the rank's own memory, or a message if In is Incoming.
type Operand struct {
	Location
	Message *Message
}

// A Message is a chunk that goes to a peer or comes from it.
type Message struct {
	// ID numbers the messages of a sequence from 0.
	ID        int
	Peer      int
	PeerIndex int   // index of Peer in Sequence.Peers
	Chunk     int32 // index in Program.Chunks
	// Lane is 1 for the finished result of a reduction, and otherwise 0. Messages arrive in order only within
	// their lane. Results need a lane of their own, because their steps have another lag than those of inputs,
	// so the sender and the receiver would interleave the two kinds differently.
	Lane int
	// First marks the first message of the sequence to or from Peer.
	First bool
	// Reply is set if this message is an input that the peer reduces and sends back, and this rank does nothing
	// with the finished chunk but store it in its result. It points to the message that brings the finished chunk.
	Reply *Message
	// Request is the counterpart of Reply at the reducing rank. It is set if this message is a finished chunk
	// whose receiver has sent an input for that chunk. It points to the message that brought the input.
	Request *Message
}

// Lanes is the number of values of Message.Lane.
const Lanes = 2

// MaxLocalRanks is the largest number of ranks that share memory with each other.
const MaxLocalRanks = 64

// newSequence returns the sequence with the effect of ops, which belong to a rank of sched.
func newSequence(ops []Op, sched *schedule.Schedule) *Sequence {
	b := sequencer{reduces: sched.Collective.Reduces()}
	b.addOps(ops)
	b.pairReplies()
	b.markOverwritten()
	b.assignLags()
	b.OneHop = isOneHop(b.Steps)
	return b.finish()
}

// isOneHop returns the value of Sequence.OneHop.
func isOneHop(steps []Step) bool {
	for len(steps) > 0 && steps[0].Kind == Send && steps[0].From[0].In == Source {
		steps = steps[1:]
	}

	for _, s := range steps {
		isOnlyReduction := s.Kind == Reduce && len(steps) == 1
		if s.To.In != Result || (s.Kind != Copy && !isOnlyReduction) {
			return false
		}
		for _, from := range s.From {
			if from.In != Incoming && (from.In != Source || !isOnlyReduction) {
				return false
			}
		}
	}
	return true
}

// A sequencer builds a Sequence.
type sequencer struct {
	Sequence
	reduces     bool
	scratchBufs map[int32]int32 // maps the N of a scratch buffer in the operations to that in the steps
}

// newMessage returns a message to or from peer. final is as in Op.
func (b *sequencer) newMessage(peer int, final bool) *Message {
	m := &Message{ID: b.NumMessages, Peer: peer}
	b.NumMessages++
	if b.reduces && final {
		m.Lane = 1
	}
	return m
}

// receive returns an operand for a new message from peer.
func (b *sequencer) receive(peer int, final bool) Operand {
	m := b.newMessage(peer, final)
	b.Receives = append(b.Receives, m)
	return Operand{Location: Location{In: Incoming}, Message: m}
}

// location renumbers a scratch buffer, so that the scratch buffers of the steps are consecutive.
func (b *sequencer) location(loc Location) Location {
	if loc.In != Scratch {
		return loc
	}

	n, known := b.scratchBufs[loc.N]
	if !known {
		n = int32(b.ScratchBufs)
		b.ScratchBufs++
		b.scratchBufs[loc.N] = n
	}
	return Location{Scratch, n}
}

// addOps converts ops to steps. A send from the source depends on nothing, so it moves to the front. It stays
// in its place, however, if the same peer also gets computed data. Both can then leave in one message of the
// transport instead of two.
func (b *sequencer) addOps(ops []Op) {
	b.scratchBufs = map[int32]int32{}
	var leading, others []Step
	deferred := map[int32]Operand{} // by scratch buffer: the message that a reduction reads in its place

	getsOtherData := map[int32]bool{} // by peer
	for _, o := range ops {
		if o.Kind == Send && o.From[0].In != Source {
			getsOtherData[o.Peer] = true
		}
	}

	for i := range ops {
		o := &ops[i]
		sendsSource := o.Kind == Send && o.From[0].In == Source
		switch {
		case sendsSource && (len(others) == 0 || !getsOtherData[o.Peer]):
			leading = b.appendSend(leading, o)
		case o.Kind == Send:
			others = b.appendSend(others, o)

		case o.Kind == Receive && isReadOnArrival(ops, i):
			deferred[o.To.N] = b.receive(int(o.Peer), o.Final)
		case o.Kind == Receive:
			from := []Operand{b.receive(int(o.Peer), o.Final)}
			others = append(others, Step{Kind: Copy, Chunk: o.Chunk, From: from, To: b.location(o.To)})

		case o.Kind == Copy && o.From[0].In == Source:
			b.Copies = append(b.Copies, o.Chunk)
		default:
			others = append(others, b.computeStep(o, deferred))
		}
	}
	b.Steps = append(leading, others...)
}

// appendSend appends a step for the send o, or adds its peer to the latest step if that sends the same data.
func (b *sequencer) appendSend(steps []Step, o *Op) []Step {
	m := b.newMessage(int(o.Peer), o.Final)
	from := Operand{Location: b.location(o.From[0])}

	// Look for an earlier step that sends the same data, among the sends at the end of steps. Stop at a send to
	// the same peer, because the messages to one peer must keep their order.
	for i := len(steps) - 1; i >= 0 && steps[i].Kind == Send && !steps[i].sendsTo(m.Peer); i-- {
		if s := &steps[i]; s.Chunk == o.Chunk && s.From[0] == from {
			s.Messages = append(s.Messages, m)
			return steps
		}
		if len(steps)-i > MaxLocalRanks { // only local peers benefit, so do not search a large mesh
			break
		}
	}
	return append(steps, Step{Kind: Send, Chunk: o.Chunk, From: []Operand{from}, Messages: []*Message{m}})
}

func (s *Step) sendsTo(peer int) bool {
	return slices.ContainsFunc(s.Messages, func(m *Message) bool { return m.Peer == peer })
}

// computeStep returns the step for the Reduce or Copy o, and removes the messages that it reads from deferred.
func (b *sequencer) computeStep(o *Op, deferred map[int32]Operand) Step {
	s := Step{Kind: o.Kind, Chunk: o.Chunk, Finish: o.Finish}
	for _, from := range o.From {
		operand, isMessage := deferred[from.N]
		if from.In == Scratch && isMessage {
			delete(deferred, from.N) // the scratch buffer may hold the output from now on
		} else {
			operand = Operand{Location: b.location(from)}
		}
		s.From = append(s.From, operand)
	}

	s.To = b.location(o.To)
	return s
}

// isReadOnArrival reports whether the receive ops[i] brings an operand that its reduction can read where it has
// arrived, without a copy. The message then blocks its lane until the reduction has run, so no other message
// from the same peer may be received before that.
func isReadOnArrival(ops []Op, i int) bool {
	receive := &ops[i]
	if receive.Final {
		return false
	}

	for _, o := range ops[i+1:] {
		if slices.Contains(o.From, receive.To) {
			return o.Kind == Reduce
		}
		if o.Kind == Receive && o.Peer == receive.Peer {
			return false
		}
	}
	return false
}

// pairReplies sets Message.Reply and Message.Request.
func (b *sequencer) pairReplies() {
	type transfer struct {
		peer  int
		chunk int32
	}
	sent := map[transfer]*Message{}     // unmodified inputs
	received := map[transfer]*Message{} // operands
	lastStep := map[int32]int{}         // by chunk
	for i, s := range b.Steps {
		lastStep[s.Chunk] = i
	}

	for i, s := range b.Steps {
		for _, m := range s.Messages {
			if m.Lane == 1 {
				m.Request = received[transfer{m.Peer, s.Chunk}]
			} else if s.From[0].In == Source && len(s.Messages) == 1 {
				sent[transfer{m.Peer, s.Chunk}] = m
			}
		}

		for _, from := range s.From {
			m := from.Message
			if m == nil {
				continue
			}

			key := transfer{m.Peer, s.Chunk}
			if m.Lane == 0 {
				received[key] = m
			} else if input := sent[key]; input != nil && s.To.In == Result && lastStep[s.Chunk] == i {
				input.Reply = m
			}
		}
	}
}

// markOverwritten sets Step.Overwritten for each send from the source whose chunk this rank later computes into
// the result. A finished chunk that arrives from a peer does not count. It may overwrite the input too, but the
// peer cannot have computed it before the input was read.
func (b *sequencer) markOverwritten() {
	computed := map[int32]bool{} // by chunk: the next step that writes it to the result is not a receive
	for i := len(b.Steps) - 1; i >= 0; i-- {
		s := &b.Steps[i]
		if s.Kind == Send {
			s.Overwritten = s.From[0].In == Source && computed[s.Chunk]
		} else if s.To.In == Result {
			computed[s.Chunk] = s.Kind != Copy || s.From[0].In != Incoming
		}
	}
}

// assignLags divides the steps into up to three parts, each of which lags one piece behind the previous one:
// the leading sends from the source, the body, and the trailing receives of finished chunks. See [Sequence] for
// an example.
//
// Two parts are merged if they use the same lane in the same direction. With different lags, the two ends of
// that lane would disagree about the order of its messages.
func (b *sequencer) assignLags() {
	bodyStart := 0
	for bodyStart < len(b.Steps) && b.Steps[bodyStart].sendsSource() {
		bodyStart++
	}
	bodyEnd := len(b.Steps)
	for bodyEnd > bodyStart && b.Steps[bodyEnd-1].receivesFinished() {
		bodyEnd--
	}

	if shareQueue(b.Steps[:bodyStart], b.Steps[bodyStart:]) {
		bodyStart = 0
	}
	if shareQueue(b.Steps[:bodyEnd], b.Steps[bodyEnd:]) {
		bodyEnd = len(b.Steps)
	}

	for i := range b.Steps {
		startsPart := i > 0 && (i == bodyStart || i == bodyEnd)
		if startsPart {
			b.MaxLag++
		}
		b.Steps[i].Lag = b.MaxLag
	}
}

func (s *Step) sendsSource() bool { return s.Kind == Send && s.From[0].In == Source }

func (s *Step) receivesFinished() bool {
	m := s.From[0].Message
	return s.Kind == Copy && s.To.In == Result && m != nil && m.Lane == 1
}

// A queueEnd identifies one lane in one direction.
type queueEnd struct {
	peer, lane int
	sends      bool
}

// queueEnds returns the queues that steps use.
func queueEnds(steps []Step) map[queueEnd]bool {
	ends := map[queueEnd]bool{}
	for _, s := range steps {
		for _, m := range s.Messages {
			ends[queueEnd{m.Peer, m.Lane, true}] = true
		}
		for _, from := range s.From {
			if m := from.Message; m != nil {
				ends[queueEnd{m.Peer, m.Lane, false}] = true
			}
		}
	}
	return ends
}

// shareQueue reports whether steps of both lists use a lane in the same direction.
func shareQueue(a, b []Step) bool {
	inA := queueEnds(a)
	for end := range queueEnds(b) {
		if inA[end] {
			return true
		}
	}
	return false
}

// finish derives what depends on the final order of the steps.
func (b *sequencer) finish() *Sequence {
	sentTo := map[int]bool{}
	receivedFrom := map[int]bool{}
	for i := range b.Steps {
		s := &b.Steps[i]
		b.Sends = append(b.Sends, s.Messages...)
		for _, m := range s.Messages {
			m.Chunk = s.Chunk
			m.First = !sentTo[m.Peer]
			sentTo[m.Peer] = true
		}
		for _, from := range s.From {
			if m := from.Message; m != nil {
				m.Chunk = s.Chunk
				m.First = !receivedFrom[m.Peer]
				receivedFrom[m.Peer] = true
			}
		}
	}

	b.Peers = slices.AppendSeq(slices.Collect(maps.Keys(sentTo)), maps.Keys(receivedFrom))
	slices.Sort(b.Peers)
	b.Peers = slices.Compact(b.Peers)
	for _, m := range slices.Concat(b.Sends, b.Receives) {
		m.PeerIndex, _ = slices.BinarySearch(b.Peers, m.Peer)
	}
	return new(b.Sequence)
}
