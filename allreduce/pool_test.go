package allreduce_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestManyRanksWithPinning runs all collectives in random order over a transport that pins memory. The
// scratch memory that one of them reserves for its peers must not starve a later one.
func TestManyRanksWithPinning(t *testing.T) {
	testenv.Costly(t)
	if testenv.Race {
		t.Skip("too slow with the race detector")
	}

	rnd := testenv.Rand(t)
	for _, ranks := range []int{48, 128} {
		for _, local := range []int{1, 8} {
			gen := &generator{Rand: rnd, ranks: ranks}
			calls := gen.allCheckedCalls()

			c := using(withPinning(modeledNetwork(inproc.Config{})))
			c.Tuning.Depth = 4
			c.PeerTimeout = time.Minute
			if local == 1 {
				// In rank order, this call is a chain, whose last rank connects to all others before it has
				// buffers for small calls.
				c = inRankOrder(c)
				calls = slices.Insert(calls, 0, gen.checkedCall("ReduceScatter", 2048))
			}

			t.Run(fmt.Sprintf("%dx%d", ranks/local, local), func(t *testing.T) {
				hosts := slices.Repeat([]int{local}, ranks/local)
				requireNoErrors(t, runOnHosts(t, hosts, c, func(ctx context.Context, g *allreduce.Group) error {
					for _, call := range calls {
						if err := call(ctx, g); err != nil {
							return err
						}
					}
					return checkSum(ctx, g, make([]int, 100_000), 1)
				}))
			})
		}
	}
}

// allCheckedCalls returns a checkedCall for every collective in two sizes, in random order.
func (gen *generator) allCheckedCalls() []rankFunc {
	var calls []rankFunc
	for _, name := range collectiveNames {
		for _, count := range []int{1, 256} {
			calls = append(calls, gen.checkedCall(name, count))
		}
	}
	shuffle(gen.Rand, calls)
	return calls
}

// checkedCall returns a rank body that runs the named collective on count elements per block, and compares
// the result with the reference.
func (gen *generator) checkedCall(name string, count int) rankFunc {
	equalCounts := slices.Repeat([]int{count}, gen.ranks)
	o := &operation[float32]{
		operator: sumOperator[float32](),
		name:     name,
		n:        count,
		root:     gen.IntN(gen.ranks),
		counts:   slices.Repeat([][]int{equalCounts}, gen.ranks),
	}

	// To save time and memory, the inputs are overlapping parts of one array, each shifted by one element.
	values := generate((count+1)*gen.ranks, func() float32 { return float32(gen.float()) })
	src := make([][]float32, gen.ranks)
	for rank := range src {
		src[rank] = values[rank:][:o.srcLen(rank)]
	}
	want := o.results(src)

	return func(ctx context.Context, g *allreduce.Group) error {
		dst := make([]float32, len(want[g.Rank()]))
		if err := g.Do(ctx, o.request(g, dst, src[g.Rank()])); err != nil {
			return fmt.Errorf("%s of %d elements: %w", name, count, err)
		}
		if !slices.Equal(dst, want[g.Rank()]) {
			return fmt.Errorf("%s of %d elements: wrong result", name, count)
		}
		return nil
	}
}

// TestEagerBuffersGrow doubles the input until a message of the Bruck allgather exceeds the buffers of the
// previous call by just its fingerprint.
func TestEagerBuffersGrow(t *testing.T) {
	testenv.Long(t)
	c := withAlgorithm(using(modeledNetwork(inproc.Config{})), "flat")
	requireNoErrors(t, runGroup(t, 64, c, func(ctx context.Context, g *allreduce.Group) error {
		for count := 128; count <= 1024; count *= 2 {
			if err := checkSum(ctx, g, make([]int, count), count); err != nil {
				return err
			}
		}
		return nil
	}))
}
