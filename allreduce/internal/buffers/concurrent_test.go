package buffers

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// These tests play the interleavings of an operation with the calls of other goroutines.

// attach adds a transport for messages, which must have no regions left once f is closed.
func (f *fixture) attach(pins bool) (*Domain, *fakeTransport) {
	tr := &fakeTransport{caps: transport.Caps{PinsMemory: pins}}
	f.t.Cleanup(func() {
		assert.NoError(f.t, f.Close())
		assert.Zero(f.t, tr.regions, "leaked regions for messages")
	})
	return f.Attach(tr), tr
}

func TestDeregisterDuringOperations(t *testing.T) {
	for _, collectiveEndsFirst := range []bool{true, false} {
		f := newFixture(t, new(Heap), shmRDMA)
		d, messages := f.attach(true)
		buf := mem.Bytes(make([]byte, 256))
		r := f.register(buf)
		b := f.bind(buf)
		var message Message
		require.NoError(t, f.Begin(b))
		require.NoError(t, d.Bind(&message, buf))

		require.NoError(t, f.Deregister(r))
		var later Message
		require.NoError(t, d.Bind(&later, buf))
		assert.Nil(t, later.Region, "a draining registration serves no new operation")

		ends := []func(){func() { d.Release(&message) }, func() { f.End(b) }}
		if collectiveEndsFirst {
			ends[0], ends[1] = ends[1], ends[0]
		}
		for _, end := range ends {
			assert.Equal(t, 2, f.net.regions+messages.regions)
			end()
		}
		assert.Zero(t, f.net.regions+messages.regions)
	}
}

func TestRegisterWhileDraining(t *testing.T) {
	f := newFixture(t, new(Heap), shmRDMA)
	buf := mem.Bytes(make([]byte, 256))
	r := f.register(buf)
	b := f.bind(buf)
	require.NoError(t, f.Begin(b))

	require.NoError(t, f.Deregister(r))
	assert.Same(t, r, f.register(buf))
	f.End(b)
	assert.Equal(t, 1, f.net.regions)
}

func TestChangeBetweenValidAndBegin(t *testing.T) {
	f := newFixture(t, new(Heap), shmRDMA)
	buf := mem.Bytes(make([]byte, 256))
	r := f.register(buf)
	b := f.bind(buf)
	require.NoError(t, f.Deregister(r))
	assert.Zero(t, f.net.regions, "an idle binding delays no deregistration")

	require.NoError(t, f.Begin(b))
	assert.True(t, staging.IsUnregistered(b.job.Result.Region))
	f.End(b)

	freed := f.alloc(64)
	f.alloc(64) // keeps the slab in the heap
	b = f.bind(freed)
	require.NoError(t, f.Free(freed))
	assert.ErrorContains(t, f.Begin(b), "buffer has been freed")
	f.End(b)
	assert.False(t, f.Valid(b))
}

// A bufferUser runs an AllReduce on one buffer.
type bufferUser struct{ buf mem.Memory }

func (u *bufferUser) Uses(buf mem.Memory) string {
	if mem.Overlap(u.buf, buf) {
		return "allreduce"
	}
	return ""
}

// A collective can begin just after another group has asked whether the buffer is in use. The slab must then stay mapped.
func TestFreeDuringCollective(t *testing.T) {
	h := new(Heap)
	f := newFixture(t, h, shmRDMA)
	other := newFixture(t, h, shmRDMA)
	buf := f.alloc(lane.MinMappedChunk)
	slab := f.shm.allocations[0]
	b := f.bind(buf)
	require.NoError(t, f.Begin(b))

	user := &bufferUser{buf}
	h.AddUser(user)
	assert.ErrorIs(t, f.Free(buf), errs.ErrInvalid)
	assert.ErrorContains(t, other.Free(buf), "in use by allreduce")
	h.RemoveUser(user)

	require.NoError(t, h.Free(buf))
	require.NoError(t, f.sweep())
	assert.False(t, slab.closed.Load())

	f.End(b)
	assert.True(t, slab.closed.Load())
}

func TestBoundMessagePreventsFree(t *testing.T) {
	for _, pins := range []bool{false, true} {
		f := newFixture(t, new(Heap), shmOnly)
		d, messages := f.attach(pins)
		buf := f.alloc(64)
		var b Message
		require.NoError(t, d.Bind(&b, buf))
		assert.ErrorContains(t, f.Free(buf), "in use by send/recv")

		d.Release(&b)
		d.Release(&b)
		require.NoError(t, f.Free(buf))
		assert.Zero(t, messages.regions)
	}
}

// A sweep must leave the view of a revoked slab to the message that still uses it.
func TestRevocationDuringMessage(t *testing.T) {
	f := newFixture(t, new(Heap), shmRDMA)
	d, messages := f.attach(true)
	var b Message
	require.NoError(t, d.Bind(&b, f.alloc(64)))
	neighbor := f.alloc(64)

	f.shm.allocations[0].revoked.Store(true)
	require.NoError(t, f.Free(neighbor))
	assert.ErrorIs(t, d.Check(&b), errRevoked)
	assert.Equal(t, 1, messages.regions)

	d.Release(&b)
	assert.Zero(t, messages.regions)
}

func TestPins(t *testing.T) {
	h := new(Heap)
	f := newFixture(t, h, shmRDMA)
	buf := mem.Bytes(make([]byte, 256))
	l, err := f.PinMessages(nil, buf)
	require.NoError(t, err)
	assert.Zero(t, f.net.regions, "memory for messages is not pinned for collectives")
	assert.True(t, staging.IsUnregistered(f.bind(buf).job.Source.Region))

	// A second Release must not drop the reference of the Registration.
	f.register(buf)
	require.NoError(t, f.Release(l))
	require.NoError(t, f.Release(l))
	assert.Equal(t, 1, f.net.regions)

	// Close ends the remaining pins, and none begins afterward.
	allocated := f.alloc(64)
	_, err = f.PinCollective(h.Hold(nil, allocated, "test"), allocated)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = f.PinCollective(h.Hold(nil, allocated, "test"), allocated)
	assert.ErrorIs(t, err, errs.ErrClosed)
	assert.NoError(t, f.Free(allocated))
}

func TestOperationsDoNotAllocate(t *testing.T) {
	f := newFixture(t, new(Heap), shmRDMA)
	d, _ := f.attach(true)
	buf := f.alloc(lane.MinMappedChunk)
	b := f.bind(buf)
	message := new(Message)

	allocs := testing.AllocsPerRun(10, func() {
		if !f.Valid(b) || f.Begin(b) != nil || d.Bind(message, buf) != nil {
			t.Fail()
		}
		d.Release(message)
		f.End(b)
	})
	assert.Zero(t, allocs)
}
