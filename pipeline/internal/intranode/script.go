package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// MaxShort is the length in bytes up to which a chunk has one piece and is never lent.
const MaxShort = lane.MinMappedChunk - 1

// IsShort reports whether j, whose ranks all share memory, can run as a Script.
//
// A script and steps can exchange most messages, but not those of a prescaled reduction: a script scales its input before
// it sends it, and steps leave that to the receiver. For a reduction, IsShort therefore has the same result on all ranks.
func IsShort(j *job.Job) bool {
	return j.MaxChunkLen <= MaxShort && !j.ChangesType() && j.Program.Sequence.OneHop
}

// A Script runs a short job, whose messages all have one piece and go straight to the ranks that need them. Every
// such job has the same three phases:
//
//  1. Send chunks of the source, and copy the rank's own chunk to the result.
//  2. Receive chunks. Copy each to the result, or leave it in its lane as an operand.
//  3. Reduce the operands into the result, if there are any.
//
// In a prescaled reduction, each rank multiplies the chunks of its source by its factor as it uses them.
//
// A Script has the lanes and the bytes of all messages filled in, so a repeated call computes neither. No phase blocks.
// A blocking call uses [Script.Run], and started calls use a [ScriptQueue].
type Script struct {
	n   *Node
	job *job.Job

	// These fields depend only on the job's program.
	sequence        *program.Sequence
	sends, receives []message
	reduction       *program.Step // or nil
	own             int           // index of this rank's input in operands, or -1

	// These fields, and the data of the messages, are valid from bind until Release.
	isBound  bool
	copies   []localCopy
	operands [][]byte // of the reduction
	result   []byte   // of the reduction
	inputs   int      // the argument for reduce.Reducer.Reduce

	// The state of a run.
	call           Call
	tracer         *record.Tracer // nil if nobody subscribes to spans
	sent, received int            // numbers of messages
}

// A message is a send or a receive of a Script.
type message struct {
	lane  *Lane
	chunk int32 // index in job.Job.Chunks
	// data is the chunk in the source for a send, and in the result for a receive.
	data []byte

	// readers is the number of consecutive sends of the chunk that begin with this one. It is 0 for the later ones.
	readers int
	isPlain bool // a send whose data goes to its slot as it is
	operand int  // index in Script.operands, for a receive
}

// A localCopy moves a chunk from the source to the result.
type localCopy struct{ dst, src []byte }

// ScriptFor returns the script of j, which must be short and have host buffers. The script refers to those buffers
// until the job releases it; see [job.Script].
func (n *Node) ScriptFor(j *job.Job) *Script {
	if s, ok := j.Script.(*Script); ok && s.isBound {
		return s
	}
	return n.prepareScript(j)
}

// prepareScript implements ScriptFor. It reuses as much as it can of the previous script of j.
func (n *Node) prepareScript(j *job.Job) *Script {
	s, ok := j.Script.(*Script)
	if !ok {
		s = &Script{n: n, job: j}
		j.Script = s
	}

	if s.sequence != j.Program.Sequence {
		s.write(j.Program.Sequence)
	}
	s.bind()
	return s
}

// write sets the fields that depend on the program.
func (s *Script) write(sequence *program.Sequence) {
	s.sequence = sequence
	s.sends = s.sends[:0]
	s.receives = s.receives[:0]
	s.reduction = nil
	s.own = -1

	for i := range sequence.Steps {
		step := &sequence.Steps[i]
		readers := len(step.Messages)
		for _, m := range step.Messages {
			s.sends = append(s.sends, message{lane: s.n.LaneOf(m), chunk: step.Chunk, readers: readers})
			readers = 0
		}

		for k, from := range step.From {
			if from.Message != nil {
				s.receives = append(s.receives, message{lane: s.n.LaneOf(from.Message), chunk: step.Chunk, operand: k})
			} else if step.Kind == program.Reduce {
				s.own = k
			}
		}
		if step.Kind == program.Reduce {
			s.reduction = step
			s.operands = append(s.operands[:0], make([][]byte, len(step.From))...)
		}
	}
}

// bind sets the fields that depend on the job's buffers and lengths.
func (s *Script) bind() {
	j := s.job
	s.isBound = true
	for i := range s.sends {
		m := &s.sends[i]
		m.data = j.SourceChunk(m.chunk)
		m.isPlain = m.lane.Fits(len(m.data)) && j.Wire == nil
	}
	for i := range s.receives {
		m := &s.receives[i]
		m.data = j.ResultChunk(m.chunk)
	}

	for _, chunk := range s.sequence.Copies {
		c := localCopy{dst: j.ResultChunk(chunk), src: j.SourceChunk(chunk)}
		if isInPlace := len(c.src) == 0 || &c.dst[0] == &c.src[0]; !isInPlace {
			s.copies = append(s.copies, c)
		}
	}

	if s.reduction == nil {
		return
	}
	s.result = j.ResultChunk(s.reduction.Chunk)
	if s.own >= 0 {
		s.operands[s.own] = j.SourceChunk(s.reduction.Chunk)
	}
	s.inputs = 0
	if s.reduction.Finish {
		s.inputs = j.NumInputs
	}
}

// Release implements [job.Script].
func (s *Script) Release() {
	if !s.isBound {
		return
	}
	s.isBound = false

	for i := range s.sends {
		s.sends[i].data = nil
	}
	for i := range s.receives {
		s.receives[i].data = nil
	}
	for i := range s.copies {
		s.copies[i] = localCopy{}
	}
	s.copies = s.copies[:0]

	s.result = nil
	if s.own >= 0 {
		s.operands[s.own] = nil
	}
}

// Run runs s as the only operation in flight.
func (s *Script) Run(ctx context.Context) error {
	s.begin(&s.n.control.Log.Tracer)
	if !s.send() {
		if err := s.finishSending(ctx); err != nil {
			return err
		}
	}
	if len(s.receives) > 0 && !s.receive(s.n.waiter.polls) {
		if err := s.finishReceiving(ctx); err != nil {
			return err
		}
	}
	if s.reduction != nil {
		s.reduce()
	}

	s.n.Notify()
	return nil
}

// begin begins a run, whose spans go to tracer.
func (s *Script) begin(tracer *record.Tracer) {
	if tracer.Subscriber == nil {
		tracer = nil
	}
	s.tracer = tracer
	s.sent = 0
	s.received = 0
	s.call = s.n.Enter(s.job)
}

// envelope returns the envelope of m in the current run.
func (s *Script) envelope(m *message) Envelope { return Envelope{Call: s.call, Length: len(m.data)} }

// send advances the first phase, and reports whether it has ended. It must not be called after that.
func (s *Script) send() bool {
	for ; s.sent < len(s.sends); s.sent++ {
		m := &s.sends[s.sent]
		end := &m.lane.end
		if !end.HasRoom() {
			return false
		}

		if m.isPlain && s.tracer == nil { // the usual case of sendCopy, without the cost of its call
			end.Send(s.envelope(m).label(), m.data)
		} else if !s.sendCopy(m) {
			return false
		}
		s.n.waiter.unannounced = true
	}

	// The local copies fill the time until the first message arrives.
	for i := range s.copies {
		copy(s.copies[i].dst, s.copies[i].src)
	}
	return true
}

// sendCopy makes the next send m in the form that suits its length, and records the copy. The lane of m has room.
// sendCopy reports whether there was a block.
func (s *Script) sendCopy(m *message) (sent bool) {
	l := m.lane
	isFirst := m.readers > 0
	if isFirst {
		s.tracer.Begin(observe.Copying, 0, len(m.data))
	}

	sent = true
	switch {
	case l.Fits(len(m.data)):
		l.end.Send(s.envelope(m).label(), s.scale(m.data))
	case !isFirst || ((m.readers == 1 || s.blockedSend() == nil) && l.Stage(s.scale(m.data), m.readers)):
		l.end.SendStaged(s.envelope(m).label(), nil)
	default:
		sent = false
	}

	if isFirst {
		s.tracer.End(observe.Copying, 0)
	}
	return sent
}

// scale returns input multiplied by the job's prescale factor, if it has one. The result is valid until the next call.
func (s *Script) scale(input []byte) []byte {
	w := s.job.Wire
	if w == nil {
		return input
	}
	if s.n.scaled == nil {
		s.n.scaled = make([]byte, MaxShort)
	}

	scaled := s.n.scaled[:len(input)]
	reduce.Convert(scaled, w.To, input, w.From, w.Prescale)
	return scaled
}

// blockedSend returns a send of the next chunk whose lane has no room, or nil. A staged chunk must leave on all its lanes
// at once, because the pool stages only one piece at a time.
func (s *Script) blockedSend() *message {
	sends := s.sends[s.sent:]
	for i := range max(sends[0].readers, 1) {
		if m := &sends[i]; !m.lane.HasRoom() {
			return m
		}
	}
	return nil
}

// finishSending blocks until the first phase has ended. It follows a call of send that has returned false.
func (s *Script) finishSending(ctx context.Context) error {
	for {
		if err := s.n.Wait(ctx, s.sendCondition()); err != nil {
			return err
		}
		if s.send() {
			return nil
		}
	}
}

// sendCondition returns what the next send is waiting for.
func (s *Script) sendCondition() Condition {
	if m := s.blockedSend(); m != nil {
		return m.lane.RoomCondition()
	}
	if m := &s.sends[s.sent]; !m.lane.Fits(len(m.data)) {
		return s.n.BlockCondition(len(m.data))
	}
	return s.n.MetCondition()
}

// receive advances the second phase, and reports whether it has ended. It looks for each message up to polls times.
// If it returns false, the caller must call checkNext.
func (s *Script) receive(polls int) bool {
	for ; s.received < len(s.receives); s.received++ {
		m := &s.receives[s.received]
		data := m.lane.end.PollData(polls, s.envelope(m).label(), len(m.data))
		switch {
		case data == nil:
			return false
		case s.reduction != nil:
			s.operands[m.operand] = data
		default:
			s.tracer.Begin(observe.Fetching, 0, len(data))
			lane.Copy(m.data, data)
			s.tracer.End(observe.Fetching, 0)
			m.lane.Consume()
		}
	}
	return true
}

// checkNext returns an error if something other than the next message of s has arrived in its place.
func (s *Script) checkNext() error {
	m := &s.receives[s.received]
	if m.lane.end.Peek() == nil {
		return nil
	}
	return m.lane.checkWhole(s.envelope(m))
}

// finishReceiving blocks until the second phase has ended. It follows a call of receive that has returned false.
func (s *Script) finishReceiving(ctx context.Context) error {
	for {
		if err := s.checkNext(); err != nil {
			return err
		}
		if err := s.n.Wait(ctx, s.receives[s.received].lane.MessageCondition(true)); err != nil {
			return err
		}
		if s.receive(s.n.waiter.polls) {
			return nil
		}
	}
}

// reduce is the third phase.
func (s *Script) reduce() {
	j := s.job
	s.tracer.Begin(observe.Reducing, 0, len(s.result))
	if j.Wire != nil && s.own >= 0 {
		s.operands[s.own] = s.scale(j.SourceChunk(s.reduction.Chunk))
	}
	j.Reducer.Reduce(s.result, s.inputs, s.operands...)
	s.tracer.End(observe.Reducing, 0)

	for i := range s.receives {
		s.receives[i].lane.Consume()
	}
}
