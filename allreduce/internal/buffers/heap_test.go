package buffers

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/mem"
)

// checkHeap verifies that the live buffers and the coalesced free extents tile every slab exactly.
func checkHeap(t *testing.T, h *Heap, live []mem.Memory) {
	t.Helper()
	lengths := map[uintptr]int{}
	for _, buf := range live {
		lengths[buf.Address()] = buf.Len()
	}
	found := 0
	for _, s := range h.list() {
		require.NotEmpty(t, s.buffers, "empty slab was not retired")
		off, free, afterFree := 0, s.free, false
		for off < s.memory.Len() {
			switch n := lengths[s.memory.Address()+uintptr(off)]; {
			case n > 0:
				off, found, afterFree = off+roundUp(n), found+1, false
			case len(free) > 0 && free[0].off == off && !afterFree:
				off, free, afterFree = off+free[0].n, free[1:], true
			default:
				t.Fatalf("offset %d starts neither a buffer nor a coalesced extent of %v", off, s.free)
			}
		}
		require.Equal(t, s.memory.Len(), off)
		require.Empty(t, free)
	}
	require.Equal(t, len(live), found)
}

// TestHeapModel compares random operations of two Managers with a list of live buffers and holds.
func TestHeapModel(t *testing.T) {
	pattern := func(buf mem.Memory) []byte { return bytes.Repeat([]byte{byte(buf.Len()) | 1}, buf.Len()) }
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng, h := rand.New(rand.NewPCG(seed, 0)), new(Heap)
			all := []*fixture{newFixture(t, h, shmOnly), newFixture(t, h, shmRDMA)}
			open := slices.Clone(all)
			var live []mem.Memory
			holds := map[uintptr]*Hold{}
			for step := 0; step < 1500 || len(live) > 0; step++ {
				m, i := rng.IntN(len(open)), rng.IntN(max(len(live), 1))
				switch op := rng.IntN(100); {
				case len(live) == 0 || op < 40 && step < 1500:
					n := 1 + rng.IntN(1<<rng.IntN(20))
					buf := open[m].alloc(n)
					require.True(t, bytes.Equal(make([]byte, n), buf.Bytes()), "want %d zero bytes", n)
					require.Zero(t, buf.Address()%alignment)
					copy(buf.Bytes(), pattern(buf))
					live = append(live, buf)
				case op < 80 && holds[live[i].Address()] != nil:
					require.ErrorContains(t, h.Free(live[i]), "in use by test")
					h.Release(holds[live[i].Address()])
					delete(holds, live[i].Address())
				case op < 80:
					require.True(t, bytes.Equal(pattern(live[i]), live[i].Bytes()), "buffer was overwritten")
					require.NoError(t, h.Free(live[i]))
					require.ErrorIs(t, h.Free(live[i]), errs.ErrInvalid)
					live = slices.Delete(live, i, i+1)
				case op < 86:
					key := live[i].Address()
					holds[key] = h.Hold(holds[key], live[i].Slice(rng.IntN(live[i].Len()), 1), "test")
				case op < 99:
					b, err := open[m].BindMessage(new(Operand), live[i])
					require.NoError(t, err)
					require.Equal(t, live[i].Address(), b.Region.Memory().Address()+uintptr(b.Off))
				default:
					require.NoError(t, open[m].Close())
					open[m] = newFixture(t, h, shmTCP)
					all = append(all, open[m])
				}
				checkHeap(t, h, live)
				for _, s := range h.list() {
					require.False(t, s.alloc.(*fakeAllocation).closed.Load(), "live slab was unmapped")
				}
			}
			for _, f := range open {
				require.NoError(t, f.Sweep())
			}
			for _, f := range all {
				for _, a := range f.shm.allocations {
					require.True(t, a.closed.Load(), "slab was leaked")
				}
			}
		})
	}
}

func TestFreeRejectsOtherMemory(t *testing.T) {
	h := new(Heap)
	buf := newFixture(t, h, shmOnly).alloc(256)
	for _, m := range []mem.Memory{{}, buf.Slice(0, 128), buf.Slice(128, 128), buf.Slice(64, 0), mem.Bytes(make([]byte, 256))} {
		assert.ErrorContains(t, h.CheckFree(m), "not a whole buffer")
		assert.ErrorIs(t, h.Free(m), errs.ErrInvalid)
	}
	assert.NoError(t, h.CheckFree(buf))
	assert.NoError(t, h.Free(buf))
}

func TestHolds(t *testing.T) {
	h := new(Heap)
	f := newFixture(t, h, shmOnly)
	a, neighbor, b := f.alloc(64), f.alloc(64), f.alloc(minSlab)
	assert.Nil(t, h.Hold(nil, mem.Bytes(make([]byte, 1)), "send"))
	both, second := h.Hold(h.Hold(nil, a, "allreduce"), b, "allreduce"), h.Hold(nil, a, "send")
	assert.NoError(t, h.Free(neighbor))
	assert.ErrorContains(t, h.Free(b), "in use by allreduce")
	h.Release(both)
	h.Release(both)
	assert.NoError(t, h.Free(b))
	assert.ErrorContains(t, h.Free(a), "in use by send")
	h.Release(second)
	assert.NoError(t, h.Free(a))
}
