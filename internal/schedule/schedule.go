package schedule

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"slices"
)

// A Schedule is an algorithm applied to a [Shape]. It generates each rank's steps on demand, so a
// rank never has to build the whole [Plan].
type Schedule struct {
	Collective Collective
	Name       string // the algorithm
	Shape
	Chunks int // number of chunks that the buffer is divided into
	algorithm
	mixed bool
}

// Steps returns the steps of rank without generating those of other ranks.
func (r *Schedule) Steps(rank int) []Step {
	if r.Order == nil {
		return r.steps(rank, &r.Shape)
	}
	s := r.Shape // the algorithm works on positions in Order
	s.Root = max(0, slices.Index(r.Order, r.Root))
	return reordered(r.Collective, r.steps(slices.Index(r.Order, rank), &s), r.Order)
}

// Plan returns the steps of all ranks.
func (r *Schedule) Plan() Plan {
	p := Plan{
		Collective: r.Collective, Name: r.Name, Ranks: r.Ranks, Chunks: r.Chunks,
		Root: r.Root, Steps: make([][]Step, r.Ranks),
	}
	for rank := range p.Steps {
		p.Steps[rank] = r.Steps(rank)
	}
	return p
}

// Mixed reports whether the schedule uses both messages and shared memory.
func (r *Schedule) Mixed() bool { return r.mixed }

// SendsPartialResults reports whether ranks may send partially reduced values, as opposed to only
// inputs and final results.
func (r *Schedule) SendsPartialResults() bool {
	return SendsPartialResults(r.Collective, r.Name, r.Ranks)
}

// Hash returns a hash of the algorithm, its version and all parameters that determine the plan.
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

// Schedule returns a schedule that generates the steps of p.
func (p Plan) Schedule() *Schedule {
	text := fnv.New32a()
	text.Write(p.appendTo(nil))
	direct, messages := false, false
	for _, steps := range p.Steps {
		for _, s := range steps {
			direct, messages = direct || s.Op.IsSharedMemory(), messages || s.Op.IsMessage()
		}
	}
	return &Schedule{
		Collective: p.Collective, Name: p.Name, Shape: Shape{Ranks: p.Ranks, Root: p.Root},
		Chunks: p.Chunks, mixed: direct && messages,
		algorithm: algorithm{version: int(text.Sum32()), steps: func(rank int, _ *Shape) []Step { return p.Steps[rank] }},
	}
}
