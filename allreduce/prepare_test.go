package allreduce

import (
	"context"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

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

// TestBuffersAreNotRetained: a group does not keep the memory of short calls that are over, but for the last one's.
func TestBuffersAreNotRetained(t *testing.T) {
	const calls = 40
	together(t, 2, func(ctx context.Context, g *Group) {
		var collected atomic.Int32
		for n := 1; n <= calls; n++ {
			x := make([]float32, 1<<16) // of which a few elements travel
			runtime.AddCleanup(&x[0], func(int) { collected.Add(1) }, 0)
			assert.NoError(t, AllGather(ctx, g, make([]float32, 2*n), x[:n]))
		}
		assert.Eventually(t, func() bool { runtime.GC(); return collected.Load() >= calls-2 }, 10*time.Second, time.Millisecond, "it keeps them")
	})
}
