//go:build linux && cgo

package gpu_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestSlicesShareElements(t *testing.T) {
	type point struct{ X, Y, Z int16 }
	device := openDevice(t)
	x := upload(t, device, []point{{X: 1}, {X: 2}, {X: 3}, {X: 4}})

	middle := x.Slice(1, 3)
	require.Equal(t, 2, middle.Len())
	require.NoError(t, middle.Slice(1, 2).Upload([]point{{Z: 9}}))
	assert.Equal(t, []point{{X: 1}, {X: 2}, {Z: 9}, {X: 4}}, download(t, x))

	view, err := gpu.At[point](device, middle.Memory().Address(), 3)
	require.NoError(t, err)
	assert.Equal(t, []point{{X: 2}, {Z: 9}, {X: 4}}, download(t, view))

	assert.Empty(t, download(t, x.Slice(4, 4)))
	assert.Panics(t, func() { middle.Slice(0, 3) })
	assert.Panics(t, func() { middle.Slice(2, 1) })
	assert.Panics(t, func() { middle.Slice(-1, 1) })
}

func TestEmptyArrays(t *testing.T) {
	runRanks(t, 2, paths["peer access"], func(r *rank) {
		for _, x := range []gpu.Array[float32]{{}, upload[float32](t, r.device, nil)} {
			assert.Zero(t, x.Len())
			assert.NoError(t, x.Upload(nil))
			assert.NoError(t, gpu.AllReduce(r.ctx, r.Group, x, x, reduce.Sum))
			assert.NoError(t, x.Free())
		}
	})
}

func TestInvalidArguments(t *testing.T) {
	device := openDevice(t)
	x := upload(t, device, make([]float32, 4))
	address := x.Memory().Address()
	view, err := gpu.At[float32](device, address, 4)
	require.NoError(t, err)
	onHost := make([]float32, 1<<20)
	errorOf := func(_ any, err error) error { return err }

	for want, err := range map[string]error{
		"n is -1":                    errorOf(gpu.Alloc[float32](device, -1)),
		"want 0 to":                  errorOf(gpu.Alloc[float32](device, math.MaxInt/2)),
		"device is nil":              errorOf(gpu.From(nil, []int{1})),
		"string":                     errorOf(gpu.From(device, []string{"a"})),
		"want a multiple of 4":       errorOf(gpu.At[float32](device, address+2, 1)),
		"not on a GPU":               errorOf(gpu.At[float32](device, mem.Of(onHost).Address(), 1)),
		"1073741824 elements at":     errorOf(gpu.At[float32](device, address, 1<<30)),
		"Upload: the slice has 3":    x.Upload(make([]float32, 3)),
		"Download: the slice has 5":  x.Download(make([]float32, 5)),
		"a slice of 2 elements":      x.Slice(0, 2).Free(),
		"library that has allocated": view.Free(),
	} {
		assert.ErrorIs(t, err, allreduce.ErrInvalid, want)
		assert.ErrorContains(t, err, want)
	}
}

// TestFreedArray checks that a freed array cannot reach the allocation that has taken its place.
func TestFreedArray(t *testing.T) {
	runRanks(t, 1, paths["peer access"], func(r *rank) {
		freed := r.filled(4, 1)
		part := freed.Slice(0, 2)
		earlier := gpu.AllReduceRequest(freed, freed, reduce.Sum)
		address := freed.Memory().Address()
		require.NoError(t, freed.Free())

		request := allreduce.AllReduceRequest[float32](nil, nil, reduce.Sum)
		request.Dst = r.device.At(address, 16)
		request.Src = request.Dst
		assert.ErrorIs(t, r.Do(r.ctx, request), allreduce.ErrInvalid)

		successor := r.filled(4, 2)
		assert.NoError(t, freed.Free())
		for _, err := range []error{
			r.Do(r.ctx, earlier),
			part.Upload([]float32{3, 3}),
			part.Download([]float32{3, 3}),
			gpu.AllReduce(r.ctx, r.Group, freed, freed, reduce.Sum),
			gpu.AllReduce(r.ctx, r.Group, successor, freed, reduce.Sum),
			gpu.Send(r.ctx, r.Group, part, 0),
		} {
			assert.ErrorIs(t, err, allreduce.ErrInvalid)
			assert.ErrorContains(t, err, "freed")
		}

		require.NoError(t, gpu.AllReduce(r.ctx, r.Group, successor, successor, reduce.Sum))
		r.requireAll(successor, 2, "after the rejected calls")
	})
}

func TestFreeWhileInUse(t *testing.T) {
	runRanks(t, 1, paths["peer access"], func(r *rank) {
		x := r.filled(4, 1)

		receive, err := r.Start(r.ctx, gpu.RecvRequest(x.Slice(1, 3), 0))
		require.NoError(t, err)
		assert.ErrorContains(t, x.Free(), "in use")
		require.NoError(t, allreduce.Send(r.ctx, r.Group, []float32{1, 1}, 0))
		require.NoError(t, receive.Wait(r.ctx))

		persistent, err := r.Prepare(gpu.AllReduceRequest(x, x, reduce.Sum))
		require.NoError(t, err)
		assert.ErrorIs(t, x.Free(), allreduce.ErrInvalid)
		require.NoError(t, persistent.Close())

		assert.NoError(t, x.Free())
	})
}

func TestNullEvents(t *testing.T) {
	runRanks(t, 1, paths["peer access"], func(r *rank) {
		x := r.filled(4, 1)
		waits := gpu.AllReduceRequest(x, x, reduce.Sum)
		records := waits
		waits.WaitEvent = cuda.Event(0)
		records.DoneEvent = cuda.Event(0)

		assert.ErrorIs(t, r.Do(r.ctx, waits), allreduce.ErrInvalid)
		assert.ErrorIs(t, r.Do(r.ctx, records), allreduce.ErrInvalid)
	})
}
