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
	"github.com/ringo-ccl/ringo/internal/test/testenv"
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
		require.False(t, s.alloc.(*fakeAllocation).closed.Load(), "live slab was unmapped")
		found += checkSlab(t, s, lengths)
	}
	require.Equal(t, len(live), found)
}

// checkSlab walks through s from one buffer or free extent to the next, and returns the number of
// buffers. lengths holds the live buffers by address.
func checkSlab(t *testing.T, s *slab, lengths map[uintptr]int) (buffers int) {
	t.Helper()
	free := s.free // the extents that lie ahead
	afterFree := false
	off := 0
	for off < s.memory.Len() {
		length := lengths[s.memory.Address()+uintptr(off)]
		switch {
		case length > 0:
			off += roundUp(length)
			buffers++
			afterFree = false
		case len(free) > 0 && free[0].off == off && !afterFree:
			off += free[0].n
			free = free[1:]
			afterFree = true
		default:
			t.Fatalf("offset %d starts neither a buffer nor a coalesced extent of %v", off, s.free)
		}
	}

	require.Equal(t, s.memory.Len(), off)
	require.Empty(t, free)
	return buffers
}

// A heapModel applies random operations to a Heap and two Managers, and tracks what they should contain.
type heapModel struct {
	t     *testing.T
	rng   *rand.Rand
	heap  *Heap
	open  []*fixture
	all   []*fixture // including the closed ones
	live  []mem.Memory
	holds map[uintptr]*Hold // by the address of a live buffer
}

// pattern returns the contents that the model gives buf. They are never zero.
func pattern(buf mem.Memory) []byte {
	return bytes.Repeat([]byte{byte(buf.Len()) | 1}, buf.Len())
}

// step applies one operation. Unless mayGrow is set, it allocates only if there is no buffer at all.
func (m *heapModel) step(mayGrow bool) {
	manager := m.rng.IntN(len(m.open))
	buffer := m.rng.IntN(max(len(m.live), 1))
	percentile := m.rng.IntN(100)
	switch {
	case len(m.live) == 0, percentile < 40 && mayGrow:
		m.alloc(m.open[manager])
	case percentile < 80:
		m.free(buffer)
	case percentile < 86:
		m.hold(m.live[buffer])
	case percentile < 99:
		m.bind(m.open[manager], m.live[buffer])
	default:
		m.replace(manager)
	}
}

// alloc allocates a buffer of up to 512 KiB, with all orders of magnitude equally likely.
func (m *heapModel) alloc(f *fixture) {
	limit := 1 << m.rng.IntN(20)
	n := 1 + m.rng.IntN(limit)
	buf := f.alloc(n)
	require.True(m.t, bytes.Equal(make([]byte, n), buf.Bytes()), "want %d zero bytes", n)
	require.Zero(m.t, buf.Address()%alignment)

	copy(buf.Bytes(), pattern(buf))
	m.live = append(m.live, buf)
}

// free tries to free live buffer i. If that is held, it releases the holds instead.
func (m *heapModel) free(i int) {
	buf := m.live[i]
	if hold := m.holds[buf.Address()]; hold != nil {
		require.ErrorContains(m.t, m.heap.Free(buf), "in use by test")
		m.heap.Release(hold)
		delete(m.holds, buf.Address())
		return
	}

	require.True(m.t, bytes.Equal(pattern(buf), buf.Bytes()), "buffer was overwritten")
	require.NoError(m.t, m.heap.Free(buf))
	require.ErrorIs(m.t, m.heap.Free(buf), errs.ErrInvalid)
	m.live = slices.Delete(m.live, i, i+1)
}

// hold holds one byte of buf, which must protect all of it.
func (m *heapModel) hold(buf mem.Memory) {
	oneByte := buf.Slice(m.rng.IntN(buf.Len()), 1)
	m.holds[buf.Address()] = m.heap.Hold(m.holds[buf.Address()], oneByte, "test")
}

// bind uses buf in f, which may not be the Manager that allocated it.
func (m *heapModel) bind(f *fixture, buf mem.Memory) {
	f.mu.Lock()
	defer f.mu.Unlock()
	b, err := f.bindOperand(new(operand), buf, false)
	require.NoError(m.t, err)
	require.Equal(m.t, buf.Address(), b.Region.Memory().Address()+uintptr(b.Off))
}

// replace closes Manager i and opens another, as Shrink does.
func (m *heapModel) replace(i int) {
	require.NoError(m.t, m.open[i].Close())
	m.open[i] = newFixture(m.t, m.heap, shmTCP)
	m.all = append(m.all, m.open[i])
}

// checkNoLeak verifies that all slabs are unmapped once all buffers have been freed.
func (m *heapModel) checkNoLeak() {
	for _, f := range m.open {
		require.NoError(m.t, f.sweep())
	}
	for _, f := range m.all {
		for _, allocation := range f.shm.allocations {
			require.True(m.t, allocation.closed.Load(), "slab was leaked")
		}
	}
}

// TestHeapModel compares random operations of two Managers with a list of live buffers and holds.
func TestHeapModel(t *testing.T) {
	const growingSteps = 1500 // after these, the test continues until all buffers are freed
	for round := range 8 {
		t.Run(fmt.Sprint("round=", round), func(t *testing.T) {
			if round > 0 {
				testenv.Long(t)
			}
			h := new(Heap)
			managers := []*fixture{newFixture(t, h, shmOnly), newFixture(t, h, shmRDMA)}
			m := &heapModel{
				t:     t,
				rng:   testenv.Rand(t),
				heap:  h,
				open:  slices.Clone(managers),
				all:   managers,
				holds: map[uintptr]*Hold{},
			}

			for step := 0; step < growingSteps || len(m.live) > 0; step++ {
				m.step(step < growingSteps)
				checkHeap(t, h, m.live)
			}
			m.checkNoLeak()
		})
	}
}

func TestFreeRejectsOtherMemory(t *testing.T) {
	h := new(Heap)
	buf := newFixture(t, h, shmOnly).alloc(256)
	for name, m := range map[string]mem.Memory{
		"no memory":   {},
		"first half":  buf.Slice(0, 128),
		"second half": buf.Slice(128, 128),
		"empty part":  buf.Slice(64, 0),
		"Go memory":   mem.Bytes(make([]byte, 256)),
	} {
		assert.ErrorContains(t, h.Free(m), "not a whole buffer", name)
		assert.ErrorIs(t, h.Free(m), errs.ErrInvalid, name)
	}

	assert.NoError(t, h.Free(buf))
}

func TestHolds(t *testing.T) {
	h := new(Heap)
	f := newFixture(t, h, shmOnly)
	a := f.alloc(64)
	neighbor := f.alloc(64) // in the same slab as a
	b := f.alloc(minSlab)   // in another slab
	assert.Nil(t, h.Hold(nil, mem.Bytes(make([]byte, 1)), "send"), "other memory needs no hold")

	allreduce := h.Hold(nil, a, "allreduce")
	allreduce = h.Hold(allreduce, b, "allreduce")
	send := h.Hold(nil, a, "send")
	assert.NoError(t, h.Free(neighbor))
	assert.ErrorContains(t, h.Free(b), "in use by allreduce")

	// Releasing one list twice must not release the other.
	h.Release(allreduce)
	h.Release(allreduce)
	assert.NoError(t, h.Free(b))
	assert.ErrorContains(t, h.Free(a), "in use by send")

	h.Release(send)
	assert.NoError(t, h.Free(a))
}
