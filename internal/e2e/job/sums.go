package job

import (
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// buffer allocates the AllReduce buffer. An extra last element carries the stop request.
func (r *rank) buffer(g *allreduce.Group) ([]float32, error) {
	if !r.Shared {
		return make([]float32, r.Elements+1), nil
	}
	x, err := allreduce.Alloc[float32](g, r.Elements+1)
	for i := range x {
		x[i] = float32(r.Factor * (g.Rank() + 1))
	}
	return x, err
}

// operator returns the reduction operator. Shared buffers are not refilled, so they use the
// idempotent Max.
func (r *rank) operator() reduce.Op {
	if r.Shared {
		return reduce.Max
	}
	return reduce.Sum
}

// input returns a rank's value for element i. It differs between adjacent ranks, steps and
// elements.
func (r *rank) input(rank, step, i int) float32 { return float32(r.Factor * (rank + 1 + (step+i)%11)) }

func (r *rank) fill(x []float32, rank, step int) {
	if r.Shared {
		return
	}
	last := len(x) - 1
	for i := range last {
		x[i] = r.input(rank, step, i)
	}
	x[last] = 0
	if r.stop.Load() {
		x[last] = 1
	}
}

// check verifies the result of a step.
func (r *rank) check(x []float32, ranks, step int) error {
	for i := range len(x) - 1 {
		want := float32(r.Factor * (ranks*(ranks+1)/2 + ranks*((step+i)%11)))
		if r.Shared {
			want = float32(r.Factor * ranks)
		}
		if x[i] != want {
			return fmt.Errorf("element %d is %v, want %v", i, x[i], want)
		}
	}
	return nil
}

// watch fills x with a sentinel and emits Overwritten if it changes within r.Watch.
func (r *rank) watch(x []float32) {
	if r.Watch == 0 {
		return
	}
	const sentinel = -5
	for i := range x {
		x[i] = sentinel
	}
	r.emit(Event{Kind: Watching})
	for end := time.Now().Add(r.Watch); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		for i := range x {
			if x[i] != sentinel {
				r.emit(Event{Kind: Overwritten, Text: fmt.Sprintf("element %d became %v", i, x[i])})
				return
			}
		}
	}
}
