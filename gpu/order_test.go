//go:build linux && cgo

package gpu_test

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/internal/test/cudatest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// A writer sets all elements of x to value, and returns before the GPU has done so.
type writer struct {
	name  string
	write func(x gpu.Array[float32], value float32)
}

// writers returns the ways in which a program writes GPU memory without an event.
func (r *rank) writers() []writer {
	blocking := r.program.NewStream(cudatest.Blocking)
	return []writer{
		{"default stream", func(x gpu.Array[float32], value float32) { r.fillSlowly(cudatest.DefaultStream, x, value) }},
		{"blocking stream", func(x gpu.Array[float32], value float32) { r.fillSlowly(blocking, x, value) }},
		{"cudaMemcpy", func(x gpu.Array[float32], value float32) {
			require.NoError(r.t, cudatest.Memcpy(x.Memory(), slices.Repeat([]float32{value}, x.Len())))
		}},
	}
}

// A caller runs the same request each time.
type caller struct {
	name string
	call func() error
}

// callers returns the ways in which a program runs request.
func (r *rank) callers(request allreduce.Request) []caller {
	persistent, err := r.Prepare(request)
	require.NoError(r.t, err)
	wait := func(w *allreduce.Work, err error) error {
		if err != nil {
			return err
		}
		return w.Wait(r.ctx)
	}

	return []caller{
		{"Do", func() error { return r.Do(r.ctx, request) }},
		{"Start", func() error { return wait(r.Start(r.ctx, request)) }},
		{"Persistent.Run", func() error { return persistent.Run(r.ctx) }},
		{"Persistent.Start", func() error { return wait(persistent.Start(r.ctx)) }},
	}
}

// TestCallsFollowEarlierWork writes both buffers just before a call. The call must read the new source, and its result must
// not be overwritten.
func TestCallsFollowEarlierWork(t *testing.T) {
	onEachPath(t, 2, func(r *rank) {
		writers := r.writers()
		peer := 1 - r.Rank()
		value := float32(0)

		check := func(request allreduce.Request, dst, src gpu.Array[float32], factor float32) {
			for _, c := range r.callers(request) {
				for _, w := range writers {
					value++
					w.write(dst, -1)
					w.write(src, value)
					require.NoError(r.t, c.call())
					r.requireAll(dst, factor*value, c.name+" after "+w.name)
				}
			}
		}

		for _, n := range []int{100, 100_000} {
			dst, src := r.filled(n, 0), r.filled(n, 0)
			check(gpu.AllReduceRequest(dst, src, reduce.Sum), dst, src, 2)
			check(allreduce.Batch(gpu.SendRequest(src, peer), gpu.RecvRequest(dst, peer)), dst, src, 1)
		}
	})
}

func TestSingleMessagesFollowEarlierWork(t *testing.T) {
	onEachPath(t, 2, func(r *rank) {
		x := r.filled(100_000, 0)
		for i, w := range r.writers() {
			if r.Rank() == 0 {
				w.write(x, float32(i+1))
				require.NoError(r.t, gpu.Send(r.ctx, r.Group, x, 1))
			} else {
				w.write(x, -1)
				require.NoError(r.t, gpu.Recv(r.ctx, r.Group, x, 0))
			}
			r.requireAll(x, float32(i+1), w.name)
		}
	})
}

func TestCopiesFollowEarlierWork(t *testing.T) {
	runRanks(t, 1, paths["peer access"], func(r *rank) {
		x := r.filled(100_000, 0)
		for _, w := range r.writers() {
			w.write(x, 1)
			r.requireAll(x, 1, "Download after "+w.name)

			w.write(x, -1)
			require.NoError(t, x.Upload(make([]float32, x.Len())))
			r.requireAll(x, 0, "Upload after "+w.name)
		}
	})
}

// TestCallsIgnoreOtherWork blocks the default stream until a call has completed. That call was either started before, or
// has a wait event.
func TestCallsIgnoreOtherWork(t *testing.T) {
	runRanks(t, 1, paths["peer access"], func(r *rank) {
		dst, src := r.filled(1000, 0), r.filled(1000, 0)
		request := gpu.AllReduceRequest(dst, src, reduce.Sum)
		require.NoError(t, r.Do(r.ctx, request)) // allocations wait for all streams, so let the group make them now

		r.fillSlowly(cudatest.DefaultStream, src, 1)
		work, err := r.Start(r.ctx, request)
		require.NoError(t, err)
		unblock := r.program.Block(cudatest.DefaultStream)
		require.NoError(t, work.Wait(r.ctx))
		unblock()
		r.requireAll(dst, 1, "started")

		stream := r.program.NewStream(cudatest.NonBlocking)
		r.program.Fill(stream, src.Memory(), 2)
		request.WaitEvent = cuda.Event(r.program.Record(stream))
		unblock = r.program.Block(cudatest.DefaultStream)
		require.NoError(t, r.Do(r.ctx, request))
		unblock()
		r.requireAll(dst, 2, "with a wait event")
	})
}

// TestTrainingFollowsEarlierWork writes a gradient just before the reducer reads it, and the state just before a checkpoint.
func TestTrainingFollowsEarlierWork(t *testing.T) {
	const n = 100_000
	device := openDevice(t)
	checkpoints := t.TempDir()

	train := func(f func(r *rank, job *ddp.Job, weights gpu.Array[float32], state ddp.State)) {
		allreducetest.NewCluster(t).Run(2, func(ctx context.Context, config allreduce.Config) error {
			r := &rank{t: t, ctx: ctx, device: device, program: cudatest.NewProgram(t, 0)}
			weights := r.filled(n, 0)
			state := ddp.Tensors{ddp.NewDeviceTensor[float32]("weights", weights.Memory())}

			job, err := ddp.Join(ctx, ddp.Config{Group: config})
			require.NoError(t, err)
			r.fillSlowly(cudatest.DefaultStream, weights, -1)
			require.NoError(t, job.Resume(ctx, checkpoints, state))
			f(r, job, weights, state)
			return job.Close()
		})
	}

	train(func(r *rank, job *ddp.Job, weights gpu.Array[float32], state ddp.State) {
		gradient := r.filled(n, 0)
		reducer, err := ddp.NewDeviceReducer[float32](r.ctx, job, device, []int{n})
		require.NoError(t, err)
		mean := func() gpu.Array[float32] {
			x, err := gpu.At[float32](device, reducer.Mean(0).Address(), n)
			require.NoError(t, err)
			return x
		}

		for i, w := range r.writers() {
			require.NoError(t, job.Next(r.ctx, state))
			_, err := reducer.Run(r.ctx, func() error {
				w.write(gradient, float32(i))
				reducer.Accumulate(1, []mem.Memory{gradient.Memory()})
				reducer.Begin(r.ctx, 1)
				w.write(gradient, float32(i+2))
				reducer.Ready(0, gradient.Memory())
				return nil
			})
			require.NoError(t, err)
			r.requireAll(mean(), float32(i+1), w.name)
		}
		require.NoError(t, reducer.Close())

		r.fillSlowly(cudatest.DefaultStream, weights, 7)
		require.NoError(t, job.Checkpoint(r.ctx, state))
	})

	train(func(r *rank, _ *ddp.Job, weights gpu.Array[float32], _ ddp.State) {
		r.requireAll(weights, 7, "after Resume")
	})
}
