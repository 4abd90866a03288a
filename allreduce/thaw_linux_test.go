package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// TestStalledRankResumes stalls a rank in a collective. The other ranks must return within a second
// of being canceled, and then reuse their buffers. When the rank resumes, it must fail without
// modifying those buffers.
func TestStalledRankResumes(t *testing.T) {
	leak.Check(t)
	const n, mark = 1 << 18, float32(-5)
	for _, ranks := range []int{2, 3} {
		for _, buffer := range []string{"shared", "private"} {
			t.Run(fmt.Sprintf("P=%d/%s", ranks, buffer), func(t *testing.T) {
				stalled, resume, finished := make(chan struct{}), make(chan struct{}), make(chan struct{})
				var since time.Time
				var inUse sync.WaitGroup
				inUse.Add(ranks - 1)
				errs := runGroup(t, ranks, allreduce.Config{Drivers: []transport.Driver{drivers()["shm"]()}}, func(ctx context.Context, g *allreduce.Group) error {
					x := make([]float32, n)
					if buffer == "shared" {
						var err error
						if x, err = allreduce.Alloc[float32](g, n); err != nil {
							return err
						}
						defer allreduce.Free(g, x)
					}
					first := true
					op := reduce.Func("sum", true, func(in, inout []float32) {
						if g.Rank() == 1 && first {
							since = time.Now()
							close(stalled)
							<-resume
						}
						first = false
						for i := range in {
							inout[i] += in[i]
						}
					})
					if g.Rank() == 1 {
						defer close(finished)
						return allreduce.AllReduce(ctx, g, x, op)
					}
					inCall, cancel := context.WithCancel(ctx)
					defer cancel()
					go func() {
						<-stalled
						cancel()
					}()
					err := allreduce.AllReduce(inCall, g, x, op)
					<-stalled
					if took := time.Since(since); took > time.Second {
						t.Errorf("rank %d returned after %v, want at most 1s", g.Rank(), took)
					}
					for i := range x {
						x[i] = mark
					}
					inUse.Done()
					if inUse.Wait(); g.Rank() == 0 {
						close(resume)
					}
					<-finished
					for i := range x {
						if x[i] != mark {
							return fmt.Errorf("element %d of rank %d was overwritten with %v", i, g.Rank(), x[i])
						}
					}
					return err
				})
				for rank, err := range errs {
					assert.True(t, errors.Is(err, allreduce.ErrAborted), "rank %d: %v", rank, err)
				}
			})
		}
	}
}
