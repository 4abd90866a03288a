package job

import (
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
)

// Eager describes how a rank computes its result in one step from the complete inputs of its peers.
type Eager struct {
	// From lists the peers whose inputs this rank needs, and To those that need its input. Both are
	// in ascending order.
	From, To  []int
	Connected bool // the connections for the eager protocol are open
	// Inputs is indexed by rank. The caller of ComputeEager sets the entries for From and this
	// rank.
	Inputs   [][]byte
	Pieces   []Piece
	operands [][]byte
}

// A Piece is Len bytes of the result, copied from the input of rank From or reduced from all inputs.
type Piece struct{ DstOff, Len, From, SrcOff int }

// newEager returns the eager computation for rank me.
func newEager(l *schedule.Layout, me int) *Eager {
	e := &Eager{Inputs: make([][]byte, l.Ranks)}
	contributes := func(from, to int) bool {
		return from != to && l.HasSource(from) && l.HasResult(to) && from < l.Collective.NumInputs(to, l.Ranks)
	}
	for rank := range l.Ranks {
		if contributes(rank, me) {
			e.From = append(e.From, rank)
		}
		if contributes(me, rank) {
			e.To = append(e.To, rank)
		}
	}
	switch {
	case !l.HasResult(me):
	case !l.Collective.Reduces():
		for _, c := range l.ResultChunks(me) {
			at, _ := l.Result(me, c)
			from := l.Origin(c)
			off, _ := l.Source(from, c)
			e.Pieces = append(e.Pieces, Piece{at, l.Len(c), from, off})
		}
	case l.Collective.HasBlocks():
		off, _ := l.Source(me, me)
		e.Pieces = []Piece{{0, l.ResultLen(me), 0, off}}
	default:
		e.Pieces = []Piece{{0, l.ResultLen(me), 0, 0}}
	}
	return e
}

// ComputeEager computes the result from j.Eager.Inputs.
func (j *Job) ComputeEager(t *trace.Tracer) {
	if t.Detailed() {
		t.Begin(j.eagerStage(), 0, j.ResultLen)
		defer t.End(j.eagerStage(), 0)
	}
	e := j.Eager
	for _, p := range e.Pieces {
		if p.Len == 0 {
			continue
		}
		dst := j.Result.Bytes(p.DstOff, p.Len)
		if j.Reducer == nil {
			copy(dst, e.Inputs[p.From][p.SrcOff:])
			continue
		}
		e.operands = e.operands[:0]
		for _, x := range e.Inputs[:j.NumInputs()] {
			e.operands = append(e.operands, x[p.SrcOff:][:p.Len:p.Len])
		}
		j.OnWire().Reducer.Reduce(dst, len(e.operands), e.operands...)
	}
}

// eagerStage returns the stage that ComputeEager counts as.
func (j *Job) eagerStage() trace.Stage {
	if j.Reducer == nil {
		return trace.Copying
	}
	return trace.Reducing
}

// ClearBuffers drops all references to the caller's memory and events.
func (j *Job) ClearBuffers() {
	j.Source, j.Result, j.WaitEvent, j.DoneEvent = Buffer{}, Buffer{}, nil, nil
	if e := j.Eager; e != nil {
		clear(e.Inputs)
		clear(e.operands)
	}
}
