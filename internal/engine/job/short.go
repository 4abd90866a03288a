package job

import "github.com/ringo-ccl/ringo/internal/schedule"

// Eager says how a rank computes its result when it knows what others have published: in one step, without a plan.
type Eager struct {
	// From are the ranks, beside this one, whose contributions the result has, ascending; To those whose results have this one's.
	From, To  []int
	Connected bool // this rank is connected with them, for those who send messages
	// Inputs is what From and this rank have published, by rank. Whoever runs the job sets it.
	Inputs   [][]byte
	pieces   []piece
	operands [][]byte
}

// piece is a part of the result, and where it is in what a rank has published or, if the collective adds, in what each has.
type piece struct{ dstOff, n, from, srcOff int }

// newEager says what me has to do.
func newEager(l *schedule.Layout, me int) *Eager {
	s := &Eager{Inputs: make([][]byte, l.Ranks)}
	contributes := func(from, to int) bool {
		return from != to && l.HasSource(from) && l.HasResult(to) && from < l.Collective.NumInputs(to, l.Ranks)
	}
	for rank := range l.Ranks {
		if contributes(rank, me) {
			s.From = append(s.From, rank)
		}
		if contributes(me, rank) {
			s.To = append(s.To, rank)
		}
	}
	switch {
	case !l.HasResult(me):
	case !l.Collective.Reduces():
		for _, c := range l.ResultChunks(me) {
			at, _ := l.Result(me, c)
			from := l.Origin(c)
			off, _ := l.Source(from, c)
			s.pieces = append(s.pieces, piece{at, l.Len(c), from, off})
		}
	case l.Collective.HasBlocks():
		off, _ := l.Source(me, me)
		s.pieces = []piece{{0, l.ResultLen(me), 0, off}}
	default:
		s.pieces = []piece{{0, l.ResultLen(me), 0, 0}}
	}
	return s
}

// ComputeEager makes the result of what the ranks have published.
func (j *Job) ComputeEager() {
	s := j.Eager
	for _, p := range s.pieces {
		if p.n == 0 {
			continue
		}
		dst := j.Result.Bytes(p.dstOff, p.n)
		if j.Reducer == nil {
			copy(dst, s.Inputs[p.from][p.srcOff:])
			continue
		}
		s.operands = s.operands[:0]
		for _, x := range s.Inputs[:j.NumInputs()] {
			s.operands = append(s.operands, x[p.srcOff:][:p.n:p.n])
		}
		j.Reducer.Reduce(dst, len(s.operands), s.operands...)
	}
}

// ClearBuffers lets go of the caller's memory.
func (j *Job) ClearBuffers() {
	j.Source, j.Result, j.WaitEvent, j.DoneEvent = Buffer{}, Buffer{}, nil, nil
	if s := j.Eager; s != nil {
		clear(s.Inputs)
		clear(s.operands)
	}
}
