//go:build linux && cgo

package gpu_test

import (
	"context"
	"errors"
	"math"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/internal/test/cudatest"
	"github.com/ringo-ccl/ringo/reduce"
)

// The ranks of these tests share a process and a GPU. Allocating, freeing and copying can then wait for a kernel that is waiting
// for this rank, so a barrier separates them from the calls on streams.

func TestMain(m *testing.M) {
	// With the default of 8 queues in the hardware, the streams of different ranks may share one, and wait for each other. A process
	// with a single rank needs no more than the default. TestKills starts 28 such processes, and their queues take resources of the GPU.
	isRank := os.Getenv("RINGO_JOB") != ""
	queues := "32"
	if isRank {
		queues = "8"
	}
	if err := os.Setenv("CUDA_DEVICE_MAX_CONNECTIONS", queues); err != nil {
		panic(err)
	}

	// A real driver takes almost a second to create a context, and destroys it with the last device. Without a GPU, the tests skip.
	if !isRank && !onFakeDriver() {
		if device, err := cuda.Open(0); err == nil {
			defer device.Close()
		}
	}
	m.Run()
}

// streamPaths holds the ways in which the data of a Stream travels.
var streamPaths = map[string]func(*allreduce.Config){
	"peer access":   paths["peer access"],
	"shared memory": paths["shared memory"],
	"tcp":           paths["tcp"],
}

// A streamRank is a rank with a Stream.
type streamRank struct {
	*rank
	s      *allreduce.Stream
	stream cudatest.Stream
}

// openStream opens a Stream on a new CUDA stream.
func (r *rank) openStream() *streamRank {
	sr := &streamRank{rank: r, stream: r.program.NewStream(cudatest.NonBlocking)}
	sr.reopen()
	return sr
}

func (r *streamRank) reopen() {
	var err error
	r.s, err = r.OpenStream(r.ctx, r.device, uintptr(r.stream))
	require.NoError(r.t, err)
}

// onEachStreamPath calls f with a Stream on n ranks, in a subtest for each path. f must close the Stream.
func onEachStreamPath(t *testing.T, n int, f func(r *streamRank), configure ...func(*allreduce.Config)) {
	for path := range streamPaths {
		t.Run(path, func(t *testing.T) { onStreamPath(t, path, n, f, configure) })
	}
}

// waitOnEachStreamPath is like onEachStreamPath for a test that mostly waits. The subtests run in parallel.
func waitOnEachStreamPath(t *testing.T, n int, f func(r *streamRank), configure ...func(*allreduce.Config)) {
	for path := range streamPaths {
		t.Run(path, func(t *testing.T) {
			inParallel(t, func() { onStreamPath(t, path, n, f, configure) })
		})
	}
}

func onStreamPath(t *testing.T, path string, n int, f func(r *streamRank), configure []func(*allreduce.Config)) {
	all := func(c *allreduce.Config) {
		streamPaths[path](c)
		for _, f := range configure {
			f(c)
		}
	}
	runRanks(t, n, all, func(r *rank) {
		sr := r.openStream()
		if n > 1 {
			require.Equal(t, path == "peer access", sr.s.PeerAccess())
		}
		f(sr)
	})
}

func (r *rank) meet() { require.NoError(r.t, r.Barrier(r.ctx)) }

// wait waits for the calls of all ranks, which must succeed.
func (r *streamRank) wait() {
	require.NoError(r.t, r.s.Wait(r.ctx))
	r.meet()
}

func (r *streamRank) close() { require.NoError(r.t, r.s.Close()) }

// requireSpoiled ends the test unless all elements of x are NaNs.
func (r *rank) requireSpoiled(x gpu.Array[float32]) {
	for i, value := range download(r.t, x) {
		if !math.IsNaN(float64(value)) {
			require.Failf(r.t, "a failed call has left a number", "element %d of %d is %v", i, x.Len(), value)
		}
	}
}

// recoverFrom replaces the group of r after a failure, even after a mismatch. It returns when all survivors have called it.
func (r *rank) recoverFrom(cause error) {
	ctx := context.WithoutCancel(r.ctx)
	next, err := r.Recover(ctx, cause)
	if errors.Is(err, allreduce.ErrMismatch) {
		next, err = r.Shrink(ctx)
	}
	require.NoError(r.t, err)
	_ = r.Close() // it may report the cause again
	r.Group = next
}

// sumOnes checks a sum of n elements on the Stream.
func (r *streamRank) sumOnes(n int) {
	x := r.filled(n, 1)
	r.meet()
	require.NoError(r.t, gpu.AllReduce(r.ctx, r.s, x, x, reduce.Sum))
	r.wait()
	r.requireAll(x, float32(r.Size()), "the sum on the stream")
}
