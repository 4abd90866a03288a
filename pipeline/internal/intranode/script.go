package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
)

// MaxShort is the length in bytes up to which a chunk has one piece and is never lent.
const MaxShort = lane.MinMappedChunk - 1

// IsShort reports whether j, whose ranks all share memory, needs no pieces, loans or scratch buffers. It can then run as a Script.
func IsShort(j *job.Job) bool {
	return j.MaxChunkLen <= MaxShort && j.Wire == nil && j.Program.Sequence.ScratchBufs == 0
}

// A Script is the sequence of a short job, with its lanes and buffers filled in. For example, this is an AllReduce
// of x on the first of two ranks:
//
//	sendInline   x, on the lane to rank 1
//	await        the message of rank 1, as operand 1
//	combine      x and operand 1 into x, and consume the message
//
// Finding the lanes and buffers takes longer than running the actions. A job therefore keeps its script for as long as
// it keeps its buffers. No action blocks, so the same script serves a blocking call and a started one.
type Script struct {
	n   *Node
	job *job.Job // nil until the script is written, and after Release

	source, result uintptr // addresses of the job's buffers
	actions        []action
	operands       [][]byte // of all reductions

	// The state of a run.
	call     Call
	next     int  // index in actions
	overlaps bool // other calls may be in flight, so the messages take turns
}

// An action is one step of a Script, on at most one lane.
type action struct {
	kind actionKind
	lane *Lane
	turn uint64 // on the lane, if the run overlaps with others

	data  []byte // the bytes to send, or the destination
	count int    // see the kinds
	index int    // in Script.operands
}

type actionKind uint8

const (
	sendInline actionKind = iota
	stage                 // stages data for the next count actions, once all of them can proceed
	sendStaged
	receive   // copies a message to data
	await     // sets operand index to a message of count bytes
	combine    // reduces count operands from index on into data, and consumes the messages of the actions before it
	finish    // like combine, and applies the operator's final step
	copyChunk // copies operand index to data
)

// ScriptFor returns the script of j, which must be short and have host buffers.
func (n *Node) ScriptFor(j *job.Job) *Script {
	s, _ := j.Script.(*Script)
	if s == nil || s.job != j || s.source != mem.Bytes(j.Source.Host).Address() || s.result != mem.Bytes(j.Result.Host).Address() {
		return n.writeScript(j)
	}
	return s
}

// Release implements [job.Script].
func (s *Script) Release() {
	if s.job == nil {
		return
	}

	s.job = nil
	for i := range s.actions {
		s.actions[i].data = nil
	}
	clear(s.operands)
}

// writeScript gives j a new script, in the memory of its previous one.
func (n *Node) writeScript(j *job.Job) *Script {
	s, _ := j.Script.(*Script)
	if s == nil {
		s = new(Script)
		j.Script = s
	}
	s.Release()
	s.n = n
	s.job = j
	s.source = mem.Bytes(j.Source.Host).Address()
	s.result = mem.Bytes(j.Result.Host).Address()
	s.actions = s.actions[:0]
	s.operands = s.operands[:0]

	// Send the inputs first. The local copies then fill the time until the first message arrives.
	steps := j.Program.Sequence.Steps
	for ; len(steps) > 0 && steps[0].Kind == program.Send; steps = steps[1:] {
		s.addSend(&steps[0])
	}
	for _, chunk := range j.Program.Sequence.Copies {
		s.addCopy(program.Source, chunk)
	}

	for i := range steps {
		switch step := &steps[i]; {
		case step.Kind == program.Send:
			s.addSend(step)
		case step.Kind == program.Reduce:
			s.addReduce(step)
		case step.From[0].Message != nil:
			s.add(receive, n.LaneOf(step.From[0].Message), j.ChunkIn(program.Result, step.Chunk), 0, 0)
		default:
			s.addCopy(step.From[0].In, step.Chunk)
		}
	}
	return s
}

func (s *Script) add(kind actionKind, l *Lane, data []byte, count, index int) {
	s.actions = append(s.actions, action{kind: kind, lane: l, data: data, count: count, index: index})
}

func (s *Script) addSend(step *program.Step) {
	data := s.job.ChunkIn(step.From[0].In, step.Chunk)
	kind := sendInline
	if !s.n.LaneOf(step.Messages[0]).Fits(len(data)) {
		kind = sendStaged
		s.add(stage, nil, data, len(step.Messages), 0)
	}

	for _, m := range step.Messages {
		s.add(kind, s.n.LaneOf(m), data, 0, 0)
	}
}

func (s *Script) addCopy(from program.Storage, chunk int32) {
	dst := s.job.ChunkIn(program.Result, chunk)
	src := s.job.ChunkIn(from, chunk)
	if isInPlace := len(src) == 0 || &dst[0] == &src[0]; !isInPlace {
		s.add(copyChunk, nil, dst, 0, len(s.operands))
		s.operands = append(s.operands, src)
	}
}

func (s *Script) addReduce(step *program.Step) {
	dst := s.job.ChunkIn(program.Result, step.Chunk)
	first := len(s.operands)
	for i := range step.From {
		var operand []byte
		if from := &step.From[i]; from.Message == nil {
			operand = s.job.ChunkIn(from.In, step.Chunk)
		} else {
			s.add(await, s.n.LaneOf(from.Message), nil, len(dst), len(s.operands))
		}
		s.operands = append(s.operands, operand)
	}

	kind := combine
	if step.Finish {
		kind = finish
	}
	s.add(kind, nil, dst, len(step.From), first)
}

// Run runs s as the only operation in flight.
func (s *Script) Run(ctx context.Context) error {
	s.call = s.n.Enter(s.job)
	s.next = 0
	s.overlaps = false

	for {
		if err := s.advance(s.n.waiter.polls); err != nil {
			return err
		}
		if s.Done() {
			s.n.Notify()
			return nil
		}

		condition := s.Condition()
		condition.polled = s.actions[s.next].receives()
		if err := s.n.Wait(ctx, condition); err != nil {
			return err
		}
	}
}

// Start begins a run of s behind the operations in flight. The caller must call Advance until the run is Done.
func (s *Script) Start() {
	s.call = s.n.Enter(s.job)
	s.next = 0
	s.overlaps = true

	for i := range s.actions {
		switch a := &s.actions[i]; {
		case a.receives():
			a.turn = a.lane.Receives.Take()
		case a.lane != nil:
			a.turn = a.lane.Sends.Take()
		}
	}
}

// Advance runs the actions that can proceed, and returns their number. The caller must call [Node.Notify] afterward.
func (s *Script) Advance() (ran int, err error) {
	first := s.next
	err = s.advance(1)
	return s.next - first, err
}

// Done reports whether all actions have run.
func (s *Script) Done() bool { return s.next == len(s.actions) }

// Blocks returns the number of pieces that s stages.
func (s *Script) Blocks() (blocks int) {
	for i := range s.actions {
		if s.actions[i].kind == stage {
			blocks++
		}
	}
	return blocks
}

func (a *action) receives() bool { return a.kind == receive || a.kind == await }

// canSend reports whether the lane of a, which is a send, can take its message.
func (s *Script) canSend(a *action) bool {
	return (!s.overlaps || a.lane.Sends.IsNext(a.turn)) && a.lane.end.HasRoom()
}

// advance runs actions until one cannot proceed. It looks for each message up to polls times.
func (s *Script) advance(polls int) error {
	for ; s.next < len(s.actions); s.next++ {
		switch a := &s.actions[s.next]; a.kind {
		case sendInline:
			if (s.overlaps && !a.lane.Sends.IsNext(a.turn)) || !a.lane.end.HasRoom() {
				return nil
			}
			s.noteSend(a)
			a.lane.end.SendInline(s.label(len(a.data)), nil, a.data)

		case stage:
			if !s.stage(a) {
				return nil
			}

		case sendStaged:
			s.noteSend(a)
			a.lane.end.SendStaged(s.label(len(a.data)), nil)

		case receive, await:
			if s.overlaps && !a.lane.Receives.IsNext(a.turn) {
				return nil
			}
			length := len(a.data) + a.count
			data := a.lane.end.PollData(polls, s.label(length), length)
			if data == nil {
				// Nothing has arrived, or else something unexpected, which Receive explains.
				var f Fragment
				if ok, err := a.lane.Receive(Envelope{Call: s.call, Length: length}, length, false, &f); !ok || err != nil {
					return err
				}
				data = f.Data
			}

			if a.kind == await {
				s.operands[a.index] = data
				continue
			}
			lane.Copy(a.data, data)
			s.consume(a.lane)

		case combine, finish:
			inputs := 0
			if a.kind == finish {
				inputs = s.job.NumInputs
			}
			s.job.Reducer.Reduce(a.data, inputs, s.operands[a.index:a.index+a.count]...)
			for i := s.next - 1; i >= 0 && s.actions[i].kind == await; i-- {
				s.consume(s.actions[i].lane)
			}

		case copyChunk:
			copy(a.data, s.operands[a.index])
		}
	}
	return nil
}

// label returns the label of a message of the current run.
func (s *Script) label(length int) uint64 { return Envelope{Call: s.call, Length: length}.label() }

// noteSend accompanies the send a.
func (s *Script) noteSend(a *action) {
	s.n.waiter.unannounced = true
	if s.overlaps {
		a.lane.Sends.End()
	}
}

// consume returns the latest message on l to its sender.
func (s *Script) consume(l *Lane) {
	s.n.waiter.unannounced = true
	if s.overlaps {
		l.Receives.End()
	}
	l.end.Consume()
}

// stage runs a, the next action, and reports whether it could.
func (s *Script) stage(a *action) bool {
	return s.blockedSend(a) == nil && s.actions[s.next+1].lane.Stage(a.data, a.count)
}

// blockedSend returns a send of the piece of a, the next action, that cannot proceed, or nil.
func (s *Script) blockedSend(a *action) *action {
	sends := s.actions[s.next+1:][:a.count]
	for i := range sends {
		if !s.canSend(&sends[i]) {
			return &sends[i]
		}
	}
	return nil
}

// Condition returns what the next action is waiting for. It is meaningful only if no earlier operation is in flight.
func (s *Script) Condition() Condition {
	a := &s.actions[s.next]
	switch {
	case a.receives():
		return a.lane.MessageCondition(false)
	case a.kind == stage:
		if send := s.blockedSend(a); send != nil {
			return send.lane.RoomCondition()
		}
		return s.n.BlockCondition(len(a.data))
	case a.lane != nil:
		return a.lane.RoomCondition()
	default: // a run that has not advanced yet need not wait
		return s.n.metCondition()
	}
}
