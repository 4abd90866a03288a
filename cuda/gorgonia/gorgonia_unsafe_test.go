package gorgonia

import (
	"runtime"
	"slices"
	"strconv"
	"sync"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"gorgonia.org/cu"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// TestDo orders an upload, an AllReduce and a download only through a stream, in contexts that are
// not primary.
func TestDo(t *testing.T) {
	store := rendezvous.NewMemory()
	var ranks sync.WaitGroup
	for rank := range 2 {
		c := allreduce.Config{Rank: rank, WorldSize: 2, Store: store.Client()}
		ranks.Go(func() { t.Run(strconv.Itoa(rank), func(t *testing.T) { runRank(t, c) }) })
	}
	ranks.Wait()
}

func runRank(t *testing.T, c allreduce.Config) {
	const n = 1 << 18
	runtime.LockOSThread()
	context, err := cu.Device(c.Rank).MakeContext(cu.SchedAuto)
	require.NoError(t, err)
	defer context.Destroy()
	p, err := cu.MemAlloc(4 * n)
	require.NoError(t, err)
	defer cu.MemFree(p)
	s, err := cu.MakeStream(cu.NonBlocking)
	require.NoError(t, err)
	defer s.Destroy()

	d, err := Open(context)
	require.NoError(t, err)
	defer d.Close()
	require.Equal(t, "cuda:"+strconv.Itoa(c.Rank), d.String())
	g, err := allreduce.Join(t.Context(), c)
	require.NoError(t, err)
	defer g.Close()
	r := allreduce.AllReduceRequest[float32](nil, nil, reduce.Sum)
	r.Src, r.Dst = d.Memory(p, 4*n), d.Memory(p, 4*n)
	for round := range 5 {
		in, out := slices.Repeat([]float32{float32(round + c.Rank)}, n), make([]float32, n)
		for range 100 { // delay the upload
			require.NoError(t, cu.MemcpyDtoHAsync(unsafe.Pointer(&out[0]), p, 4*n, s))
		}
		require.NoError(t, cu.MemcpyHtoDAsync(p, unsafe.Pointer(&in[0]), 4*n, s))
		require.NoError(t, d.Do(t.Context(), g, r, s))
		require.NoError(t, cu.MemcpyDtoHAsync(unsafe.Pointer(&out[0]), p, 4*n, s))
		require.NoError(t, s.Synchronize())
		runtime.KeepAlive(in)
		require.Equal(t, []float32{float32(2*round + 1)}, slices.Compact(out))
	}
}

func TestOpenNullContext(t *testing.T) {
	_, err := Open(cu.CUContext{})
	require.ErrorContains(t, err, "the context is null")
}
