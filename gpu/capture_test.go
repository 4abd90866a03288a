//go:build linux && cgo

package gpu_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/internal/test/cudatest"
	"github.com/ringo-ccl/ringo/reduce"
)

var streamKinds = map[string]cudatest.StreamKind{"blocking": cudatest.Blocking, "non-blocking": cudatest.NonBlocking}

// TestCaptureOnAnotherThread runs the whole life of a group during one capture.
func TestCaptureOnAnotherThread(t *testing.T) {
	for kindName, kind := range streamKinds {
		for pathName, configure := range paths {
			t.Run(kindName+"/"+pathName, func(t *testing.T) {
				captured := upload(t, openDevice(t), []float32{0})
				bystander := cudatest.NewProgram(t, 0)
				stream := bystander.NewStream(kind)
				bystander.BeginCapture(stream, cudatest.Global)
				bystander.Fill(stream, captured.Memory(), 1)
				defer func() { assert.True(t, bystander.EndCapture(stream), "the capture was invalidated") }()

				runRanks(t, 2, configure, useEverything)
			})
		}
	}
}

// useEverything makes all kinds of calls, each right after work on a blocking stream.
func useEverything(r *rank) {
	const n = 300_000
	stream := r.program.NewStream(cudatest.Blocking)
	x, err := gpu.From(r.device, make([]float32, 2*n))
	require.NoError(r.t, err)
	out, in := x.Slice(0, n), x.Slice(n, 2*n)

	r.fillSlowly(stream, out, 1)
	require.NoError(r.t, gpu.AllReduce(r.ctx, r.Group, in, out, reduce.Sum))
	r.requireAll(in, 2, "sum")

	registration, err := r.Register(x.Memory())
	require.NoError(r.t, err)
	r.fillSlowly(stream, out, 3)
	peer := 1 - r.Rank()
	require.NoError(r.t, r.Do(r.ctx, allreduce.Batch(gpu.SendRequest(out, peer), gpu.RecvRequest(in, peer))))
	r.requireAll(in, 3, "message")

	require.NoError(r.t, registration.Close())
	require.NoError(r.t, x.Free())
}

// TestCallDuringOwnCapture checks that a call which would be missing from the graph fails, and can be repeated afterward.
func TestCallDuringOwnCapture(t *testing.T) {
	const (
		never = iota
		before
		during
	)
	captures := []struct {
		mode     cudatest.CaptureMode
		recorded int // when the wait event is recorded
	}{
		{cudatest.Global, never},
		{cudatest.Global, before},
		{cudatest.Global, during},
		{cudatest.ThreadLocal, never},
		{cudatest.ThreadLocal, before},
		{cudatest.ThreadLocal, during},
		{cudatest.Relaxed, during}, // otherwise, this mode permits calls that have nothing to do with the graph
	}

	for kindName, kind := range streamKinds {
		t.Run(kindName, func(t *testing.T) {
			runRanks(t, 2, paths["peer access"], func(r *rank) {
				dst, src := r.filled(1000, 0), r.filled(1000, 1)
				sum := gpu.AllReduceRequest(dst, src, reduce.Sum)
				stream := r.program.NewStream(kind)
				require.NoError(t, r.Barrier(r.ctx))

				for _, c := range captures {
					for _, request := range []allreduce.Request{sum, gpu.SendRequest(src, 1)} {
						if r.Rank() != 0 {
							continue
						}

						if c.recorded == before {
							request.WaitEvent = cuda.Event(r.program.Record(stream))
						}
						r.program.BeginCapture(stream, c.mode)
						r.program.Fill(stream, src.Memory(), 5)
						if c.recorded == during {
							request.WaitEvent = cuda.Event(r.program.Record(stream))
						}
						err := r.Do(r.ctx, request)
						r.program.EndCapture(stream)

						require.ErrorIs(t, err, allreduce.ErrInvalid, "%+v", c)
						require.ErrorContains(t, err, "cannot be captured in a CUDA graph", "%+v", c)
					}

					require.NoError(t, r.Barrier(r.ctx))
					require.NoError(t, r.Do(r.ctx, sum))
					r.requireAll(dst, 2, fmt.Sprintf("after %+v", c))
					require.NoError(t, r.Barrier(r.ctx))
				}
			})
		})
	}
}

// An event that was recorded in a capture never completes, even after that capture has ended.
func TestWaitEventFromEndedCapture(t *testing.T) {
	runRanks(t, 2, paths["peer access"], func(r *rank) {
		dst, src := r.filled(1000, 0), r.filled(1000, 1)
		sum := gpu.AllReduceRequest(dst, src, reduce.Sum)

		if r.Rank() == 0 {
			stream := r.program.NewStream(cudatest.NonBlocking)
			r.program.BeginCapture(stream, cudatest.Relaxed)
			r.program.Fill(stream, src.Memory(), 5)
			afterCapture := sum
			afterCapture.WaitEvent = cuda.Event(r.program.Record(stream))
			require.True(t, r.program.EndCapture(stream))

			err := r.Do(r.ctx, afterCapture)
			require.ErrorIs(t, err, allreduce.ErrInvalid)
			require.ErrorContains(t, err, "cannot be captured in a CUDA graph")
		}

		require.NoError(t, r.Do(r.ctx, sum))
		r.requireAll(dst, 2, "after the invalid call")
	})
}
