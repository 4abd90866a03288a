package allreduce_test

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

// TestBuffersAreNotRetained checks that a group keeps only the most recent buffers reachable.
func TestBuffersAreNotRetained(t *testing.T) {
	const calls = 40
	requireNoErrors(t, runGroup(t, 2, using(drivers()["inproc"]()), func(ctx context.Context, g *allreduce.Group) error {
		var collected atomic.Int32
		for n := 1; n <= calls; n++ {
			x := make([]float32, 1<<16) // the collective uses only a small part
			runtime.AddCleanup(&x[0], func(int) { collected.Add(1) }, 0)
			assert.NoError(t, allreduce.AllGather(ctx, g, make([]float32, 2*n), x[:n]))
		}
		assert.Eventually(t, func() bool { runtime.GC(); return collected.Load() >= calls-2 }, 10*time.Second, time.Millisecond)
		return nil
	}))
}
