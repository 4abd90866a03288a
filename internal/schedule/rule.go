package schedule

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"slices"
)

// Schedule is an algorithm for the ranks of a [Shape]: it says what each of them does, rank by rank. A
// rank that takes part needs no other's steps; a [Plan] has those of all.
type Schedule struct {
	Collective Collective
	Name       string // the algorithm
	Shape
	Chunks int // the equal parts into which the buffer is cut
	algorithm
	mixed bool
}

// Steps returns what rank does. Its cost does not depend on how much others do.
func (r *Schedule) Steps(rank int) []Step {
	if r.Order == nil {
		return r.steps(rank, &r.Shape)
	}
	s := r.Shape // by position in the order
	s.Root = max(0, slices.Index(r.Order, r.Root))
	return reordered(r.Collective, r.steps(slices.Index(r.Order, rank), &s), r.Order)
}

// Plan writes out what all ranks do.
func (r *Schedule) Plan() Plan {
	p := Plan{Collective: r.Collective, Name: r.Name, Ranks: r.Ranks, Chunks: r.Chunks, Root: r.Root, Steps: make([][]Step, r.Ranks)}
	for rank := range p.Steps {
		p.Steps[rank] = r.Steps(rank)
	}
	return p
}

// Mixed reports whether some rank sends messages and some rank works on shared memory.
func (r *Schedule) Mixed() bool { return r.mixed }

// SendsPartialResults reports whether ranks send sums of some contributions, to which others add: not only contributions, and what is complete.
func (r *Schedule) SendsPartialResults() bool {
	return SendsPartialResults(r.Collective, r.Name, r.Ranks)
}

// Hash identifies the plan: it is equal where all that determines the plan is.
func (r *Schedule) Hash() uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%v %s %d %d %d %d\n", r.Collective, r.Name, r.version, r.Ranks, r.Chunks, r.Root)
	hashRanks(h, r.Order)
	for _, ranks := range r.Hosts {
		hashRanks(h, ranks)
	}
	return h.Sum64()
}

func hashRanks(w io.Writer, ranks []int) {
	b := binary.AppendUvarint(make([]byte, 0, 4*len(ranks)+4), uint64(len(ranks)))
	for _, r := range ranks {
		b = binary.AppendUvarint(b, uint64(r))
	}
	w.Write(b)
}

// Schedule returns the rule of which p is the plan.
func (p Plan) Schedule() *Schedule {
	text := fnv.New32a()
	text.Write(p.appendTo(nil))
	direct, messages := false, false
	for _, steps := range p.Steps {
		for _, s := range steps {
			direct, messages = direct || s.Op.IsSharedMemory(), messages || s.Op.IsMessage()
		}
	}
	return &Schedule{Collective: p.Collective, Name: p.Name, Shape: Shape{Ranks: p.Ranks, Root: p.Root}, Chunks: p.Chunks, mixed: direct && messages,
		algorithm: algorithm{version: int(text.Sum32()), steps: func(rank int, _ *Shape) []Step { return p.Steps[rank] }}}
}
