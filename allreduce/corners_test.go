package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// spin passes time as work does.
func spin(d time.Duration) {
	for start := time.Now(); time.Since(start) < d; {
	}
}

// TestMixedSharedAndOrdinaryBuffers: one buffer is Alloc's and the other an ordinary slice, of a size at which the
// kernel copies between ranks.
func TestMixedSharedAndOrdinaryBuffers(t *testing.T) {
	leak.Check(t)
	const n = 1 << 19
	for _, allocated := range []string{"source", "result"} {
		requireNoErrors(t, runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{drivers()["shm"]()}}, func(ctx context.Context, g *allreduce.Group) error {
			arena, err := allreduce.Alloc[uint32](g, 8<<20)
			if err != nil {
				return err
			}
			src, dst := arena[1<<20+1<<18:][:n], make([]uint32, n) // 5 MiB from its beginning: where programs have their code
			if allocated == "result" {
				src, dst = dst, src
			}
			for i := range src {
				src[i] = 1
			}
			if err := allreduce.AllReduceTo(ctx, g, dst, src, reduce.Sum); err != nil {
				return err
			}
			if i := slices.IndexFunc(dst, func(v uint32) bool { return v != 2 }); i >= 0 {
				return fmt.Errorf("%s from Alloc: element %d is %d, not 2", allocated, i, dst[i])
			}
			return nil
		}))
	}
}

// TestUnevenHosts: two ranks have the shares of twelve.
func TestUnevenHosts(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	requireNoErrors(t, runOnHosts(t, []int{2, 12}, allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "hierarchical-ordered", SubChunk: 64 << 10}}, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]float32, 4<<20), reduce.Sum)
	}))
}

// TestBuffersAfterError: after an error the buffer is the caller's again, so nobody writes there.
func TestBuffersAfterError(t *testing.T) {
	leak.Check(t)
	for _, name := range []string{"shm", "inproc"} {
		runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{drivers()[name]()}}, func(ctx context.Context, g *allreduce.Group) error {
			op := reduce.Func("more than sum", true, func(in, inout []float32) {
				if g.Rank() == 0 { // has done its share at once, and waits
					return
				}
				spin(200 * time.Microsecond)
				for i := range inout {
					inout[i] += in[i] + 1
				}
			})
			x, err := allreduce.Alloc[float32](g, 8<<20)
			if err != nil {
				return err
			}
			if err := g.Barrier(ctx); err != nil || g.Rank() == 1 {
				return errors.Join(err, allreduce.AllReduce(ctx, g, x, op))
			}
			ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			if err = allreduce.AllReduce(ctx, g, x, op); err == nil {
				t.Errorf("%s: rank 1 was fast", name)
			}
			for i := range x {
				x[i] = 42
			}
			<-time.After(100 * time.Millisecond) // in which rank 1 would have gone on
			if i := slices.IndexFunc(x, func(v float32) bool { return v != 42 }); i >= 0 {
				t.Errorf("%s: element %d was written after the call had returned", name, i)
			}
			return nil
		})
	}
}

// TestLargeDepthFitsPool: what Config accepts, Join does, too.
func TestLargeDepthFitsPool(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 16, allreduce.Config{Tuning: allreduce.Tuning{Depth: 16}}, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}

// TestNonCommutativeWithoutMesh: ReduceScatter with an operator that does not commute, on more ranks than
// are all connected.
func TestNonCommutativeWithoutMesh(t *testing.T) {
	leak.Check(t)
	first := reduce.Func("first", false, func(in, inout []int32) { copy(inout, in) })
	requireNoErrors(t, runGroup(t, 33, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]int32, 33*10)
		return allreduce.ReduceScatter(ctx, g, x[g.Rank()*10:][:10], x, first)
	}))
}

// TestAllocArguments: lengths that no buffer has are refused.
func TestAllocArguments(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if x, err := allreduce.Alloc[float64](g, 1<<61+1); !errors.Is(err, allreduce.ErrInvalid) {
			t.Errorf("2^61+1 elements: %d came, %v", len(x), err)
		}
		x, err := allreduce.Alloc[float64](g, 100)
		if err != nil {
			return err
		}
		assert.ErrorIs(t, allreduce.Free(g, x[:10]), allreduce.ErrInvalid, "free a tenth of a slice")
		return allreduce.Free(g, x)
	}))
}
