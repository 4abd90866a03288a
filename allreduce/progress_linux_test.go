package allreduce_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestWaitForGPUAdvancesStartedWork lets rank 0 wait for an event, which completes only after a barrier that it has
// started on another group.
func TestWaitForGPUAdvancesStartedWork(t *testing.T) {
	for name, request := range map[string]func(x mem.Memory, rank int) allreduce.Request{
		"collective": func(x mem.Memory, _ int) allreduce.Request { return sumRequest(x) },
		"message": func(x mem.Memory, rank int) allreduce.Request {
			if rank == 0 {
				r := allreduce.SendRequest[float32](nil, 1)
				r.Src = x
				return r
			}
			r := allreduce.RecvRequest[float32](nil, 0)
			r.Dst = x
			return r
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := gpuConfig("inproc")
			testhook.SetHandoffDelay(&c, time.Hour)
			devices := newDevices(t, 2)
			event := make(chan struct{})

			requireNoErrors(t, runGroup(t, 2, c, func(ctx context.Context, g *allreduce.Group) error {
				other, err := g.Split(ctx, 0, 0)
				if err != nil {
					return err
				}
				defer other.Close()
				x, err := devices[g.Rank()].Alloc(100 * reduce.Float32.Size())
				if err != nil {
					return err
				}

				r := request(x, g.Rank())
				if g.Rank() == 1 {
					err := other.Barrier(ctx)
					close(event)
					return errors.Join(err, g.Do(ctx, r))
				}

				barrier, err := other.Start(ctx, allreduce.BarrierRequest())
				if err != nil {
					return err
				}
				r.WaitEvent = event
				return errors.Join(g.Do(ctx, r), barrier.Wait(ctx))
			}))
		})
	}
}
