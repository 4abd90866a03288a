package allreduce

import (
	"context"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// together runs f on ranks that share memory.
func together(t *testing.T, ranks int, f func(ctx context.Context, g *Group)) {
	driver, meet := inproc.NewNetwork(inproc.Config{}), rendezvous.NewMemory()
	var wg sync.WaitGroup
	for rank := range ranks {
		wg.Go(func() {
			own := meet.Client()
			defer own.Close()
			g, err := Join(t.Context(), Config{Rank: rank, WorldSize: ranks, Store: own, Drivers: []transport.Driver{driver}, Logger: slog.New(slog.DiscardHandler), WarnAfter: 100 * time.Millisecond})
			if assert.NoError(t, err) {
				defer g.Close()
				f(t.Context(), g)
			}
		})
	}
	wg.Wait()
}

// TestPlacesOfCalls: ranks that have remembered their calls in different places, because one was refused a call, still know what each other does when one is late.
func TestPlacesOfCalls(t *testing.T) {
	var row [][]float32 // arrays whose collectives are remembered in the same row
	var ps preparations
	for n := 1; len(row) < 5; n++ {
		x := make([]float32, n)
		m := mem.Of(x)
		if p, _ := ps.of(&Request{Collective: schedule.AllReduce, Type: reduce.Float32, Dst: m, Src: m}); slices.ContainsFunc([]int{0, 1, 2, 3}, func(i int) bool { return p == &ps.rows[3][i] }) {
			row = append(row, x)
		}
	}
	together(t, 3, func(ctx context.Context, g *Group) {
		sum := func(i int) { assert.NoError(t, AllReduce(ctx, g, make([]float32, len(row[i])), reduce.Sum)) }
		for i := range 4 {
			sum(i)
			if g.Rank() == 1 && i == 0 {
				assert.ErrorIs(t, AllReduceTo(ctx, g, make([]float32, 7), make([]float32, 8), reduce.Sum), ErrInvalid)
			}
		}
		sum(0)
		if g.Rank() == 2 {
			//nolint:forbidigo // the delay creates the straggler under test
			time.Sleep(400 * time.Millisecond) // late, and no more than that
		}
		sum(4)
	})
}

// TestKeepsNothing: a group does not keep the memory of short calls that are over, but for the last one's.
func TestKeepsNothing(t *testing.T) {
	const calls = 40
	together(t, 2, func(ctx context.Context, g *Group) {
		var gone atomic.Int32
		for n := 1; n <= calls; n++ {
			x := make([]float32, 1<<16) // of which a few elements travel
			runtime.AddCleanup(&x[0], func(int) { gone.Add(1) }, 0)
			assert.NoError(t, AllGather(ctx, g, make([]float32, 2*n), x[:n]))
		}
		assert.Eventually(t, func() bool { runtime.GC(); return gone.Load() >= calls-2 }, 10*time.Second, time.Millisecond, "it keeps them")
	})
}
