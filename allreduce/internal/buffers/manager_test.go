package buffers

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
)

func TestSmallBuffersShareSlabs(t *testing.T) {
	f := newFixture(t, new(Heap), shmRDMA)
	for range 10_000 {
		f.alloc(2 << 10)
	}
	assert.Less(t, f.net.regions, 40, "slabs grow geometrically; 20 MiB would fill 80 of the minimum size")
}

func TestAllocFailure(t *testing.T) {
	h := new(Heap)
	f := newFixture(t, h, shmTCP)
	f.shm.maxAlloc = 4096
	buf := f.alloc(4096) // fits, even though a full slab does not
	require.NoError(t, h.Free(buf))
	_, err := f.Alloc(4097)
	assert.ErrorIs(t, err, errInjected)

	// If the registration fails, the new slab must not remain.
	f.net.registerErr = errInjected
	_, err = f.Alloc(64)
	assert.ErrorIs(t, err, errInjected)
	assert.Empty(t, h.list())
	assert.True(t, f.shm.allocations[1].closed.Load())
}

func TestAllocFallsBackIfPinningFails(t *testing.T) {
	f := newFixture(t, new(Heap), shmRDMA)
	f.net.registerErr = errInjected
	b := f.bind(f.alloc(lane.MinMappedChunk))

	assert.True(t, staging.IsUnregistered(b.job.Source.Region))
	assert.True(t, f.exposes(b))
	assert.Contains(t, f.log.String(), "falling back to staging copies")
}

func TestBufferOutlivesManager(t *testing.T) {
	for _, m := range []mode{shmOnly, tcpOnly, shmRDMA} {
		h := new(Heap)
		first := newFixture(t, h, m)
		second := newFixture(t, h, shmOnly)
		buf := first.alloc(lane.MinMappedChunk)
		buf.Bytes()[0] = 7

		require.NoError(t, first.Close())
		assert.Zero(t, first.net.regions+first.shm.regions, m)
		assert.EqualValues(t, 7, buf.Bytes()[0], m)

		shareable := m != tcpOnly // a group without local ranks allocates private memory
		assert.Equal(t, shareable, second.exposes(second.bind(buf)), m)
		assert.NoError(t, h.Free(buf), m)
	}
}

func TestSlabIsUnmappedAfterLastSweep(t *testing.T) {
	h := new(Heap)
	first := newFixture(t, h, shmOnly)
	second := newFixture(t, h, shmRDMA)
	a := first.alloc(64)
	b := first.alloc(64)
	slab := first.shm.allocations[0]
	assert.Nil(t, second.register(a), "heap memory needs no Registration")

	require.NoError(t, h.Free(a))
	require.NoError(t, second.sweep())
	assert.Equal(t, 1, second.net.regions, "the slab still has a buffer")
	err := second.Attach(second.net).Bind(new(Message), a)
	assert.ErrorContains(t, err, "buffer has been freed")

	// The slab is now retired, but stays mapped until both Managers have swept.
	require.NoError(t, h.Free(b))
	for _, f := range []*fixture{first, second} {
		assert.False(t, slab.closed.Load())
		require.NoError(t, f.sweep())
		assert.Zero(t, f.net.regions+f.shm.regions)
	}
	assert.True(t, slab.closed.Load())
}

func TestAllocSkipsRevokedSlab(t *testing.T) {
	f := newFixture(t, new(Heap), shmOnly)
	f.alloc(lane.MinMappedChunk)
	f.shm.allocations[0].revoked.Store(true)

	buf := f.alloc(lane.MinMappedChunk)
	assert.True(t, f.exposes(f.bind(buf)), "the buffer must come from a new slab, which can be shared")
}

func TestRegistrationReferenceCounts(t *testing.T) {
	f := newFixture(t, new(Heap), shmRDMA)
	buf := mem.Bytes(make([]byte, 256))
	part := buf.Slice(64, 64)

	// These calls take three references to one registration.
	r := f.register(buf)
	assert.Same(t, r, f.register(buf))
	assert.Same(t, r, f.retainForCollective(buf))

	// These take none: r already covers part, and empty memory needs no registration.
	assert.Nil(t, f.retainForCollective(part))
	assert.Nil(t, f.register(mem.Memory{}))

	for range 3 { // r stays in use until its last reference is dropped
		assert.Equal(t, 1, f.net.regions)
		assert.Equal(t, job.Buffer{Region: r.region, Off: 64, Host: part.Bytes(), Registered: true}, f.bind(part).job.Source)
		require.NoError(t, f.Deregister(r))
	}
	assert.Zero(t, f.net.regions)
	assert.True(t, staging.IsUnregistered(f.bind(part).job.Source.Region))

	// A failure is an error only for an explicit registration.
	r = f.register(part)
	f.net.registerErr = errInjected
	_, err := f.Register(buf)
	assert.ErrorIs(t, err, errInjected)
	assert.Nil(t, f.retainForCollective(buf))

	// After Close, Deregister has no effect.
	require.NoError(t, f.Close())
	assert.NoError(t, f.Deregister(r))
	assert.NoError(t, f.Deregister(nil))
}
