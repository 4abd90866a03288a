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

// spin busy-waits for d.
func spin(d time.Duration) {
	for start := time.Now(); time.Since(start) < d; {
	}
}

// TestMixedSharedAndOrdinaryBuffers combines a buffer from Alloc with an ordinary slice that is
// large enough for cross-memory attach.
func TestMixedSharedAndOrdinaryBuffers(t *testing.T) {
	leak.Check(t)
	const n = 1 << 19
	for _, allocated := range []string{"source", "result"} {
		requireNoErrors(t, runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{drivers()["shm"]()}}, func(ctx context.Context, g *allreduce.Group) error {
			arena, err := allreduce.Alloc[uint32](g, 8<<20)
			if err != nil {
				return err
			}
			defer allreduce.Free(g, arena)
			// If the offset of 5 MiB were mistaken for an address, it would point into the executable.
			src, dst := arena[1<<20+1<<18:][:n], make([]uint32, n)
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
				return fmt.Errorf("%s from Alloc: element %d is %d, want 2", allocated, i, dst[i])
			}
			return nil
		}))
	}
}

// TestUnevenHosts runs a hierarchical AllReduce in which 2 ranks handle the chunks of 12.
func TestUnevenHosts(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)
	requireNoErrors(t, runOnHosts(t, []int{2, 12}, allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "hierarchical-ordered", SubChunk: 64 << 10}}, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]float32, 4<<20), reduce.Sum)
	}))
}

// TestBuffersAfterError checks that no peer writes to a buffer after a failed collective has
// returned.
func TestBuffersAfterError(t *testing.T) {
	leak.Check(t)
	for _, name := range []string{"shm", "inproc"} {
		runGroup(t, 2, allreduce.Config{Drivers: []transport.Driver{drivers()[name]()}}, func(ctx context.Context, g *allreduce.Group) error {
			op := reduce.Func("slow sum", true, func(in, inout []float32) {
				if g.Rank() == 0 { // finishes its chunk immediately and waits for rank 1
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
			defer allreduce.Free(g, x)
			if err := g.Barrier(ctx); err != nil || g.Rank() == 1 {
				return errors.Join(err, allreduce.AllReduce(ctx, g, x, op))
			}
			ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			defer cancel()
			if err = allreduce.AllReduce(ctx, g, x, op); err == nil {
				t.Errorf("%s: AllReduce completed before the timeout", name)
			}
			for i := range x {
				x[i] = 42
			}
			<-time.After(100 * time.Millisecond) // give rank 1 time to write
			if i := slices.IndexFunc(x, func(v float32) bool { return v != 42 }); i >= 0 {
				t.Errorf("%s: element %d was written after the call had returned", name, i)
			}
			return nil
		})
	}
}

// TestLargeDepthFitsPool checks that a Depth that passes validation also fits in the staging pool.
func TestLargeDepthFitsPool(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 16, allreduce.Config{Tuning: allreduce.Tuning{Depth: 16}}, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, make([]float32, 100_000), reduce.Sum)
	}))
}

// TestNonCommutativeWithoutMesh runs a non-commutative ReduceScatter on more ranks than are fully
// connected.
func TestNonCommutativeWithoutMesh(t *testing.T) {
	leak.Check(t)
	first := reduce.Func("first", false, func(in, inout []int32) { copy(inout, in) })
	requireNoErrors(t, runGroup(t, 33, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		x := make([]int32, 33*10)
		return allreduce.ReduceScatter(ctx, g, x[g.Rank()*10:][:10], x, first)
	}))
}

func TestAllocArguments(t *testing.T) {
	leak.Check(t)
	requireNoErrors(t, runGroup(t, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
		if x, err := allreduce.Alloc[float64](g, 1<<61+1); !errors.Is(err, allreduce.ErrInvalid) {
			t.Errorf("Alloc of 2^61+1 elements returned %d elements, %v; want ErrInvalid", len(x), err)
		}
		x, err := allreduce.Alloc[float64](g, 100)
		if err != nil {
			return err
		}
		assert.ErrorIs(t, allreduce.Free(g, x[:10]), allreduce.ErrInvalid, "Free of part of a buffer")
		return allreduce.Free(g, x)
	}))
}
