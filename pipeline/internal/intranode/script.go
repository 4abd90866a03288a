package intranode

import (
	"context"
	"runtime/debug"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// A Script runs a short collective: one whose messages all have one piece, and go straight to the ranks that need them.
// Every such call has the same three phases:
//
//  1. Send blocks of the source, and copy the rank's own block to the result.
//  2. Receive blocks. Copy each to the result, or leave it in its lane as an operand.
//  3. Reduce the operands into the result, if there are any.
//
// A caller sets the exported fields, and calls Begin. It can then advance the script with Send and Poll, which never block,
// and complete it with Poll or Run.
//
// Several scripts can be in flight, but no other operation may be in flight with them. A script may send only after all
// earlier ones have sent, and Poll and Run are only for the oldest. The lanes therefore carry the same messages as for
// blocking calls, and the oldest script never needs a slot or a block that a later one holds.
type Script struct {
	Role           *Role
	Source, Result Blocks
	// Factor multiplies this rank's input in a prescaled reduction.
	Factor float64

	call Call
	progress
	err    error          // from a panic in Send or Poll
	tracer *record.Tracer // nil if nobody subscribes to spans
}

// progress is the position of a run in its phases.
type progress struct {
	sent, received int // numbers of messages
	copiesOwn      bool
	hasSent        bool
}

// Begin makes s the next operation of the local ranks, on buffers that have the lengths of its Blocks, or are ignored if those are
// 0. call describes it, and seq is its sequence number. Begin sends nothing. The caller must call Release when s has ended.
//
// Begin reports false, and has no effect, if the buffers overlap other than in the collective's in-place form.
func (s *Script) Begin(dst, src []byte, call *record.Collective, seq uint64) (ok bool) {
	if !s.bind(dst, src) {
		return false
	}

	n := s.Role.n
	call.PutFingerprint(n.nextFingerprint(), seq)
	s.call = n.enter(call.Hash)
	if n.control.Log.Tracer.Subscriber != nil {
		s.beginTracing(uint32(seq))
	}
	return true
}

// bind is the part of Begin that concerns the buffers.
func (s *Script) bind(dst, src []byte) (ok bool) {
	r := s.Role
	dst = dst[:s.Result.length]
	src = src[:s.Source.length]

	isInPlace := mem.Overlap(mem.Bytes(dst), mem.Bytes(src))
	if isInPlace {
		ownResult := mem.Bytes(dst).Address() + uintptr(s.Result.offset(r.ownResult))
		ownSource := mem.Bytes(src).Address() + uintptr(s.Source.offset(r.ownSource))
		if ownResult != ownSource || !r.hasInPlaceForm {
			return false
		}
	}

	s.Result.Data = dst
	s.Source.Data = src
	s.progress = progress{copiesOwn: r.copiesOwn && !isInPlace}
	return true
}

// beginTracing gives s a tracer of its own, because it may advance before the log has begun its call.
func (s *Script) beginTracing(seq uint32) {
	if s.tracer == nil {
		s.tracer = new(record.Tracer)
	}
	s.Role.n.control.Log.TraceAhead(s.tracer, seq)
}

// RunJob runs j, which is short and has host buffers, as a script. No other operation may be in flight.
func (n *Node) RunJob(ctx context.Context, j *job.Job) error {
	if latest := &n.latestJob; latest.program != j.Program || latest.reducer != j.Reducer {
		latest.program = j.Program
		latest.reducer = j.Reducer
		latest.role = n.NewRole(j.Program, j.Reducer, j.Wire, j.Check)
	}

	role := n.latestJob.role
	s := Script{Role: role, call: n.Enter(j), tracer: &n.control.Log.Tracer}
	s.Source.Divide(j.SourceLen, role.SourceBlocks, j.MaxChunkLen, j.Layout.BlockEnds)
	s.Result.Divide(j.ResultLen, role.ResultBlocks, j.MaxChunkLen, j.Layout.ResultBlockEnds())
	s.bind(j.Result.Host, j.Source.Host) // the buffers of a job are valid
	if j.Wire != nil {
		s.Factor = j.Wire.Prescale
	}
	return s.Run(ctx)
}

// Release drops the references to the caller's memory.
func (s *Script) Release() {
	s.Source.Data = nil
	s.Result.Data = nil
}

// Run completes s, and blocks if necessary. It leaves a panic to the caller; see [job.RecoveredError].
func (s *Script) Run(ctx context.Context) error {
	n := s.Role.n
	n.calls.check = s.Role.check
	for s.err == nil && !s.advance(n.waiter.polls) {
		if err := s.checkNext(); err != nil {
			return err
		}
		if err := n.Wait(ctx, s.condition()); err != nil {
			return err
		}
	}

	n.Notify()
	return s.err
}

// Send sends what it can, and reports whether s has sent everything. The caller must call [Node.Notify] afterward.
func (s *Script) Send() (hasSent bool) {
	if s.hasSent || s.err != nil {
		return s.hasSent
	}

	panicked := true
	defer s.catch(debug.SetPanicOnFault(true), &panicked)
	hasSent = s.send()
	panicked = false
	return hasSent
}

// Poll does all that it can without blocking, and reports whether s is complete. If spin is set, it looks for each message
// for about a microsecond. The caller must call [Node.Notify] afterward.
func (s *Script) Poll(spin bool) (complete bool) {
	if s.err != nil {
		return false
	}
	polls := 1
	if spin {
		polls = s.Role.n.waiter.polls
	}

	panicked := true
	defer s.catch(debug.SetPanicOnFault(true), &panicked)
	complete = s.advance(polls)
	panicked = false
	return complete
}

// catch must be deferred. It restores the handling of faults, and leaves a panic for Run to return.
func (s *Script) catch(panicOnFault bool, panicked *bool) {
	debug.SetPanicOnFault(panicOnFault)
	if !*panicked {
		return
	}
	if v := recover(); v != nil {
		s.err = job.RecoveredError(v)
	}
}

// HasFailed reports whether Run would return an error at once. s must be the oldest script.
func (s *Script) HasFailed() bool { return s.err != nil || s.checkNext() != nil }

// advance reports whether s is complete. It looks for each message up to polls times.
func (s *Script) advance(polls int) (complete bool) {
	if !s.hasSent && !s.send() {
		return false
	}
	if s.Role.reducer != nil && s.Result.length > 0 {
		return s.reduce(polls)
	}
	return len(s.Role.receives) == 0 || s.receive(polls)
}

// label returns the label of a message of the current run.
func (s *Script) label(data []byte) uint64 { return Envelope{Call: s.call, Length: len(data)}.label() }

// send advances the first phase, and reports whether it has ended.
func (s *Script) send() bool {
	r := s.Role
	for ; s.sent < len(r.sends); s.sent++ {
		m := &r.sends[s.sent]
		end := &m.lane.end
		if !end.HasRoom() {
			return false
		}

		data := s.Source.at(m.block)
		if len(data) <= end.MaxInline() && r.prescaled == 0 && s.tracer == nil { // the usual case of sendBlock, without its cost
			end.Send(s.label(data), data)
		} else if !s.sendBlock(m, data) {
			return false
		}
		r.n.waiter.unannounced = true
	}
	s.hasSent = true

	// The local copy fills the time until the first message arrives.
	if s.copiesOwn {
		lane.Copy(s.Result.at(r.ownResult), s.Source.at(r.ownSource))
	}
	return true
}

// sendBlock makes the next send m, whose lane has room, in the form that suits its length. It reports false if it cannot
// stage the block yet.
func (s *Script) sendBlock(m *leg, data []byte) (sent bool) {
	end := &m.lane.end
	isInline := len(data) <= end.MaxInline()

	isFirst := m.readers > 0
	if isFirst {
		if !isInline && m.readers > 1 && s.blockedSend() != nil {
			return false
		}
		s.tracer.Begin(observe.Copying, 0, len(data))
	}
	if s.Role.prescaled != 0 && (isFirst || isInline) {
		data = s.scale(data)
	}

	sent = isInline || !isFirst || end.Stage(data, m.readers)
	if isInline {
		end.Send(s.label(data), data)
	} else if sent {
		end.SendStaged(s.label(data), nil)
	}

	if isFirst {
		s.tracer.End(observe.Copying, 0)
	}
	return sent
}

// scale returns input multiplied by s.Factor. The result is valid until the next call for any script.
func (s *Script) scale(input []byte) []byte {
	n := s.Role.n
	if n.scaled == nil {
		n.scaled = make([]byte, MaxShort)
	}

	scaled := n.scaled[:len(input)]
	reduce.Convert(scaled, s.Role.prescaled, input, s.Role.prescaled, s.Factor)
	return scaled
}

// blockedSend returns a send of the next block whose lane has no room, or nil. A staged block must leave on all its lanes
// at once, because the pool stages only one piece at a time.
func (s *Script) blockedSend() *leg {
	sends := s.Role.sends[s.sent:]
	for i := range max(sends[0].readers, 1) {
		if m := &sends[i]; !m.lane.HasRoom() {
			return m
		}
	}
	return nil
}

// receive advances the second phase of a call that has nothing to reduce, and reports whether it has ended.
func (s *Script) receive(polls int) bool {
	for receives := s.Role.receives; s.received < len(receives); s.received++ {
		m := &receives[s.received]
		dst := s.Result.at(m.block)
		data := m.lane.end.PollData(polls, s.label(dst), len(dst))
		if data == nil {
			return false
		}

		s.tracer.Begin(observe.Fetching, 0, len(data))
		lane.Copy(dst, data)
		s.tracer.End(observe.Fetching, 0)
		m.lane.Consume()
	}
	return true
}

// reduce advances the second and third phases of a reduction, and reports whether they have ended.
func (s *Script) reduce(polls int) bool {
	r := s.Role
	result := s.Result.at(r.ownResult)
	operands := r.n.operands[:r.operands]

	// Prepare the own input first, while the other inputs are on their way.
	if r.ownOperand >= 0 {
		own := s.Source.at(r.ownSource)
		if r.prescaled != 0 {
			own = s.scale(own)
		}
		operands[r.ownOperand] = own
	}

	for ; s.received < len(r.receives); s.received++ {
		m := &r.receives[s.received]
		data := m.lane.end.PollData(polls, s.label(result), len(result))
		if data == nil {
			return false
		}
		operands[m.operand] = data
	}

	s.tracer.Begin(observe.Reducing, 0, len(result))
	r.reducer.Reduce(result, r.inputs, operands...)
	s.tracer.End(observe.Reducing, 0)

	for i := range r.receives {
		r.receives[i].lane.Consume()
	}
	if r.ownOperand >= 0 {
		operands[r.ownOperand] = nil // do not retain the caller's buffer
	}
	return true
}

// checkNext returns an error if something other than the next message of s has arrived in its place.
func (s *Script) checkNext() error {
	if !s.hasSent || s.received == len(s.Role.receives) {
		return nil
	}

	m := &s.Role.receives[s.received]
	if m.lane.end.Peek() == nil {
		return nil
	}
	return m.lane.checkWhole(Envelope{Call: s.call, Length: len(s.Result.at(m.block))})
}

// condition returns what s is waiting for, after advance has left it incomplete.
func (s *Script) condition() Condition {
	r := s.Role
	if s.hasSent {
		return r.receives[s.received].lane.MessageCondition(true)
	}

	if m := s.blockedSend(); m != nil {
		return m.lane.RoomCondition()
	}
	m := &r.sends[s.sent]
	if length := len(s.Source.at(m.block)); !m.lane.Fits(length) {
		return r.n.BlockCondition(length)
	}
	return r.n.MetCondition()
}
