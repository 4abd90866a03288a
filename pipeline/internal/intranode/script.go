package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/observe"
)

// MaxShort is the length in bytes up to which a chunk has one piece and is never lent.
const MaxShort = lane.MinMappedChunk - 1

// IsShort reports whether j, whose ranks all share memory, can run as a Script.
func IsShort(j *job.Job) bool {
	return j.MaxChunkLen <= MaxShort && j.Wire == nil && j.Program.Sequence.OneHop
}

// A Script runs a short job, whose messages all have one piece and go straight to the ranks that need them. Every
// such job has the same three phases:
//
//  1. Send chunks of the source, and copy the rank's own chunk to the result.
//  2. Receive chunks. Copy each to the result, or leave it in its lane as an operand.
//  3. Reduce the operands into the result, if there are any.
//
// A Script has the lanes of the job's program filled in, and does not depend on lengths or buffers. No phase blocks, so it
// serves blocking and started calls.
type Script struct {
	n        *Node
	job      *job.Job
	sequence *program.Sequence // from which the following fields derive

	sends, receives []message
	reduction       *program.Step // or nil
	operands        [][]byte      // of the reduction
	own             int           // index of this rank's input in operands, or -1

	// The state of a run.
	call           Call
	tracer         *record.Tracer
	sent, received int  // numbers of messages
	copied, done   bool // the first phase and the last have ended
	overlaps       bool // other calls may be in flight, so the messages take turns
}

// A message is a send or a receive of a Script.
type message struct {
	lane  *Lane
	chunk int32  // index in job.Job.Chunks
	turn  uint64 // on the lane, if the run overlaps with others

	// readers is the number of consecutive sends of the chunk that begin with this one. It is 0 for the later ones.
	readers int
	operand int // index in Script.operands, for a receive
}

// ScriptFor returns the script of j, which must be short and have host buffers.
func (n *Node) ScriptFor(j *job.Job) *Script {
	if s, ok := j.Script.(*Script); ok && s.sequence == j.Program.Sequence {
		return s
	}
	return n.writeScript(j)
}

// writeScript gives j a new script, in the memory of its previous one.
func (n *Node) writeScript(j *job.Job) *Script {
	s, ok := j.Script.(*Script)
	if !ok {
		s = new(Script)
		j.Script = s
	}
	*s = Script{n: n, job: j, sequence: j.Program.Sequence, sends: s.sends[:0], receives: s.receives[:0], operands: s.operands[:0], own: -1}

	for i := range s.sequence.Steps {
		step := &s.sequence.Steps[i]
		readers := len(step.Messages)
		for _, m := range step.Messages {
			s.sends = append(s.sends, message{lane: n.LaneOf(m), chunk: step.Chunk, readers: readers})
			readers = 0
		}

		for k, from := range step.From {
			if from.Message != nil {
				s.receives = append(s.receives, message{lane: n.LaneOf(from.Message), chunk: step.Chunk, operand: k})
			} else if step.Kind == program.Reduce {
				s.own = k
			}
		}
		if step.Kind == program.Reduce {
			s.reduction = step
			s.operands = append(s.operands, make([][]byte, len(step.From))...)
		}
	}
	return s
}

// Run runs s as the only operation in flight.
func (s *Script) Run(ctx context.Context) error {
	s.begin(&s.n.control.Log.Tracer, false)
	s.call = s.n.Enter(s.job)
	for !s.Send() {
		if err := s.n.Wait(ctx, s.Condition()); err != nil {
			return err
		}
	}

	for len(s.receives) > 0 && !s.receive(s.n.waiter.polls) {
		if err := s.await(ctx); err != nil {
			return err
		}
	}
	if s.reduction != nil {
		s.reduce()
	}

	s.n.Notify()
	return nil
}

// await waits for the next message, for which Run has already polled.
func (s *Script) await(ctx context.Context) error {
	if err := s.checkNext(); err != nil {
		return err
	}
	return s.n.Wait(ctx, s.receives[s.received].lane.MessageCondition(true))
}

// Start begins a run of s behind the operations in flight. The caller must call Advance until the run is Done.
func (s *Script) Start(tracer *record.Tracer) {
	s.begin(tracer, true)
	s.call = s.n.Enter(s.job)
	for i := range s.sends {
		m := &s.sends[i]
		m.turn = m.lane.Sends.Take()
	}
	for i := range s.receives {
		m := &s.receives[i]
		m.turn = m.lane.Receives.Take()
	}
}

func (s *Script) begin(tracer *record.Tracer, overlaps bool) {
	s.tracer = tracer
	s.sent = 0
	s.received = 0
	s.copied = false
	s.done = false
	s.overlaps = overlaps
}

// Advance does what it can without waiting, and returns the number of messages and reductions that it has handled. The caller
// must call [Node.Notify] afterward.
func (s *Script) Advance() (events int, err error) {
	if s.done {
		return 0, nil
	}

	before := s.sent + s.received
	if !s.copied && !s.Send() {
		return s.sent - before, nil
	}
	if !s.receive(1) {
		return s.sent + s.received - before, s.checkNext()
	}
	if s.reduction != nil {
		s.reduce()
	}

	s.done = true
	return s.sent + s.received - before + 1, nil
}

// Done reports whether a run that Start has begun is complete.
func (s *Script) Done() bool { return s.done }

// Blocks returns the number of pieces that s stages.
func (s *Script) Blocks() (blocks int) {
	for i := range s.sends {
		if m := &s.sends[i]; m.readers > 0 && !m.lane.Fits(s.job.Chunks[m.chunk].Len) {
			blocks++
		}
	}
	return blocks
}

// Send advances the first phase, and reports whether it has ended.
func (s *Script) Send() bool {
	for ; s.sent < len(s.sends); s.sent++ {
		m := &s.sends[s.sent]
		l := m.lane
		if !s.isTurnOf(m) || !l.end.HasRoom() {
			return false
		}

		data := s.job.SourceChunk(m.chunk)
		if l.Fits(len(data)) && s.tracer.Subscriber == nil { // the usual case of sendCopy, without the cost of its call
			l.end.Send(s.label(len(data)), data)
		} else if !s.sendCopy(m, data) {
			return false
		}

		if s.overlaps {
			l.Sends.End()
		}
		s.n.waiter.unannounced = true
	}

	// The local copies fill the time until the first message arrives.
	if len(s.sequence.Copies) > 0 && !s.job.InPlace() {
		s.copyChunks()
	}
	s.copied = true
	return true
}

// sendCopy sends data, the chunk of the next send m, in the form that suits its length, and records the copy. The lane of m
// has room. sendCopy reports whether there was a block.
func (s *Script) sendCopy(m *message, data []byte) (sent bool) {
	l := m.lane
	isFirst := m.readers > 0
	if isFirst {
		s.tracer.Begin(observe.Copying, 0, len(data))
	}

	sent = true
	switch {
	case l.Fits(len(data)):
		l.end.Send(s.label(len(data)), data)
	case !isFirst || ((m.readers == 1 || s.blockedSend() == nil) && l.Stage(data, m.readers)):
		l.end.SendStaged(s.label(len(data)), nil)
	default:
		sent = false
	}

	if isFirst {
		s.tracer.End(observe.Copying, 0)
	}
	return sent
}

// label returns the label of a message of the current run.
func (s *Script) label(length int) uint64 { return Envelope{Call: s.call, Length: length}.label() }

// isTurnOf reports whether the send m is next on its lane.
func (s *Script) isTurnOf(m *message) bool { return !s.overlaps || m.lane.Sends.IsNext(m.turn) }

// blockedSend returns a send of the next chunk that cannot proceed, or nil. A staged chunk must leave on all its lanes at
// once, because another call may stage a piece as soon as this one stops.
func (s *Script) blockedSend() *message {
	sends := s.sends[s.sent:]
	for i := range max(sends[0].readers, 1) {
		if m := &sends[i]; !s.isTurnOf(m) || !m.lane.HasRoom() {
			return m
		}
	}
	return nil
}

func (s *Script) copyChunks() {
	for _, chunk := range s.sequence.Copies {
		dst := s.job.ResultChunk(chunk)
		src := s.job.SourceChunk(chunk)
		if isInPlace := len(src) == 0 || &dst[0] == &src[0]; !isInPlace {
			copy(dst, src)
		}
	}
}

// receive advances the second phase, and reports whether it has ended. It looks for each message up to polls times.
// If it returns false, the caller must call checkNext.
func (s *Script) receive(polls int) bool {
	for ; s.received < len(s.receives); s.received++ {
		m := &s.receives[s.received]
		if s.overlaps && !m.lane.Receives.IsNext(m.turn) {
			return false
		}

		length := s.job.Chunks[m.chunk].Len
		data := m.lane.end.PollData(polls, s.label(length), length)
		switch {
		case data == nil:
			return false
		case s.reduction != nil:
			s.operands[m.operand] = data
		default:
			s.tracer.Begin(observe.Fetching, 0, length)
			lane.Copy(s.job.ResultChunk(m.chunk), data)
			s.tracer.End(observe.Fetching, 0)
			s.consume(m.lane)
		}
	}
	return true
}

// checkNext returns an error if something other than the next message of s has arrived in its place.
func (s *Script) checkNext() error {
	m := &s.receives[s.received]
	if (s.overlaps && !m.lane.Receives.IsNext(m.turn)) || m.lane.end.Peek() == nil {
		return nil
	}
	return m.lane.checkWhole(Envelope{Call: s.call, Length: s.job.Chunks[m.chunk].Len})
}

// reduce is the third phase.
func (s *Script) reduce() {
	j := s.job
	inputs := 0
	if s.reduction.Finish {
		inputs = j.NumInputs
	}

	if s.own >= 0 {
		s.operands[s.own] = j.SourceChunk(s.reduction.Chunk)
	}
	dst := j.ResultChunk(s.reduction.Chunk)
	s.tracer.Begin(observe.Reducing, 0, len(dst))
	j.Reducer.Reduce(dst, inputs, s.operands...)
	s.tracer.End(observe.Reducing, 0)
	s.Release()

	for i := range s.receives {
		s.consume(s.receives[i].lane)
	}
}

// Release implements [job.Script].
func (s *Script) Release() {
	if s.own >= 0 {
		s.operands[s.own] = nil
	}
}

// consume returns the latest message on l to its sender.
func (s *Script) consume(l *Lane) {
	if s.overlaps {
		l.Receives.End()
	}
	l.Consume()
}

// Condition returns what s is waiting for. It is meaningful only if no earlier operation is in flight.
func (s *Script) Condition() Condition {
	switch {
	case s.sent < len(s.sends):
		if m := s.blockedSend(); m != nil {
			return m.lane.RoomCondition()
		}
		if m := &s.sends[s.sent]; !m.lane.Fits(s.job.Chunks[m.chunk].Len) {
			return s.n.BlockCondition(s.job.Chunks[m.chunk].Len)
		}
	case s.received < len(s.receives):
		return s.receives[s.received].lane.MessageCondition(false)
	}
	return s.n.MetCondition()
}
