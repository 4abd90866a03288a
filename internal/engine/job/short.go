package job

import "github.com/ringo-ccl/ringo/internal/schedule"

// Short says how a rank computes its result when it knows what others have published: in one step, without a plan.
type Short struct {
	// From are the ranks, beside this one, whose contributions the result has, ascending; To those whose results have this one's.
	From, To []int
	Met      bool // this rank is connected with them, for those who send messages
	// Published is what From and this rank have published, by rank. Whoever runs the job sets it.
	Published [][]byte
	pieces    []piece
	operands  [][]byte
}

// piece is a part of the result, and where it is in what a rank has published or, if the collective adds, in what each has.
type piece struct{ at, n, from, off int }

// newShort says what me has to do.
func newShort(l *schedule.Layout, me int) *Short {
	s := &Short{Published: make([][]byte, l.Ranks)}
	contributes := func(from, to int) bool {
		return from != to && l.HasSource(from) && l.HasResult(to) && from < l.Collective.Contributions(to, l.Ranks)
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
		for _, c := range l.Ends(me) {
			at, _ := l.Result(me, c)
			from := l.Origin(c)
			off, _ := l.Source(from, c)
			s.pieces = append(s.pieces, piece{at, l.Len(c), from, off})
		}
	case l.Collective.Blocks():
		off, _ := l.Source(me, me)
		s.pieces = []piece{{0, l.ResultLen(me), 0, off}}
	default:
		s.pieces = []piece{{0, l.ResultLen(me), 0, 0}}
	}
	return s
}

// Compute makes the result of what the ranks have published.
func (j *Job) Compute() {
	s := j.Short
	for _, p := range s.pieces {
		if p.n == 0 {
			continue
		}
		dst := j.Result.Bytes(p.at, p.n)
		if j.Fold == nil {
			copy(dst, s.Published[p.from][p.off:])
			continue
		}
		s.operands = s.operands[:0]
		for _, x := range s.Published[:j.Contributions()] {
			s.operands = append(s.operands, x[p.off:][:p.n:p.n])
		}
		j.Fold.Reduce(dst, len(s.operands), s.operands...)
	}
}

// Forget lets go of the caller's memory.
func (j *Job) Forget() {
	j.Source, j.Result, j.After, j.Then = Buffer{}, Buffer{}, nil, nil
	if s := j.Short; s != nil {
		clear(s.Published)
		clear(s.operands)
	}
}
