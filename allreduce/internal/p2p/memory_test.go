package p2p_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

var pinning = setup{options: options{pins: true}}

// alloc returns n random bytes from the group's allocator. It frees them when the test ends, if necessary.
func (r *rank) alloc(n int) []byte {
	x, err := allreduce.Alloc[byte](r.Group, n)
	require.NoError(r.t, err)
	r.t.Cleanup(func() { _ = allreduce.Free(r.Group, x) })
	copy(x, random(n))
	r.spy.forget()
	return x
}

func (r *rank) register(m mem.Memory) *allreduce.Registration {
	registration, err := r.Register(m)
	require.NoError(r.t, err)
	r.spy.forget()
	return registration
}

// sendFrom sends x and checks that it arrives. It reports whether the transport read x in place.
func sendFrom(from, to *rank, x []byte) (inPlace bool) {
	from.t.Helper()
	before := from.spy.callsOn(postSend, mem.Bytes(x))
	dst := make([]byte, len(x))
	transfer(from, to, send(x, to), recv(dst, from))
	assertSame(from.t, x, dst)
	return from.spy.callsOn(postSend, mem.Bytes(x)) > before
}

// TestPlainTransportWorksInPlace checks that memory is not copied if registering it is cheap, and that
// it does not stay registered.
func TestPlainTransportWorksInPlace(t *testing.T) {
	for _, noRebind := range []bool{false, true} {
		withPair(t, setup{options: options{noRebind: noRebind}}, func(t *testing.T, a, b *rank) {
			assert.False(t, sendFrom(a, b, random(maxInline)))
			assert.True(t, sendFrom(a, b, random(medium)))
			regions := a.spy.openRegions.Load()
			a.spy.forget()

			x := random(medium)
			assert.True(t, sendFrom(a, b, x))
			assert.Equal(t, regions, a.spy.openRegions.Load())
			assert.Equal(t, noRebind, len(a.spy.buffers(register)) > 0)

			require.NoError(t, a.Close())
			assert.Equal(t, noRebind, a.spy.callsOn(closeRegion, mem.Bytes(x)) > 0, "a spare region still refers to the buffer")
		})
	}
}

// TestBounceBuffers checks that ordinary memory is never pinned, and that its substitutes are reused.
func TestBounceBuffers(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		for _, n := range []int{medium, medium, large} {
			assert.False(t, sendFrom(a, b, random(n)))
		}

		a.spy.forget()
		for _, n := range []int{medium, large, medium} {
			exchange(a, b, n)
		}
		assert.Empty(t, a.spy.buffers(register))
	})
}

func TestBounceBufferFails(t *testing.T) {
	for _, m := range []method{register, closeRegion} {
		withPair(t, pinning, func(t *testing.T, a, b *rank) {
			exchange(a, b, medium)
			exchange(a, b, medium)

			a.spy.failOnce(m) // when a buffer is replaced with a larger one
			b.do(recv(make([]byte, large), a))
			assertInjected(t, a.do(send(random(large), b)).result())
		})
	}
}

func TestAllocatedMemoryWorksInPlace(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		x := a.alloc(large + medium)
		assert.True(t, sendFrom(a, b, x[medium:]))
		assert.True(t, sendFrom(a, b, x[:medium]))

		dst := b.alloc(large + medium)[medium:]
		transfer(a, b, send(x[:large], b), recv(dst, a))
		assertSame(t, x[:large], dst)
		assert.Positive(t, b.spy.callsOn(postRecv, mem.Bytes(dst)))
	})
}

// TestInPlaceThenStaged queues a message that needs bounce buffers behind one that does not.
func TestInPlaceThenStaged(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		inPlace, staged := a.alloc(large), random(large)
		got := make([]byte, 2*large)
		startThenDo(
			a, []allreduce.Request{send(inPlace, b), send(staged, b)},
			b, []allreduce.Request{recv(got[:large], a), recv(got[large:], a)})
		assertSame(t, slices.Concat(inPlace, staged), got)
	})
}

// A revokingDriver shares memory whose pages count as replaced once revoked is set.
type revokingDriver struct {
	transport.Driver
	revoked *atomic.Bool
}

func (d revokingDriver) Open(ctx context.Context, id transport.Identity) (transport.Transport, error) {
	tr, err := d.Driver.Open(ctx, id)
	if err != nil {
		return nil, err
	}
	return revokingTransport{tr.(extension.Local), d.revoked}, nil
}

type revokingTransport struct {
	extension.Local
	revoked *atomic.Bool
}

func (t revokingTransport) Alloc(n int) (extension.Allocation, error) {
	a, err := t.Local.Alloc(n)
	return revocable{a, t.revoked}, err
}

type revocable struct {
	extension.Allocation
	revoked *atomic.Bool
}

func (a revocable) Revoked() bool { return a.revoked.Load() }

// TestRevokedDuringReceive checks that a receive fails if the NIC has written to pages that are no
// longer those of the buffer.
func TestRevokedDuringReceive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var revoked atomic.Bool
		s := onTwoHosts(revokingDriver{inproc.NewNetwork(inproc.Config{}), &revoked})
		s.pins = true
		ranks := join(t, s)
		a, remote := ranks[0], ranks[2]
		exchange(remote, a, small)

		dst := a.alloc(medium)
		a.spy.on(postRecv, func(buffer mem.Memory) error {
			if mem.Overlap(buffer, mem.Bytes(dst)) {
				revoked.Store(true)
			}
			return nil
		})
		receiving := a.do(recv(dst, remote))
		remote.do(send(random(medium), a))
		assert.Error(t, receiving.result())
	})
}

// TestFreeDeregisters frees memory while another goroutine waits for the transport.
func TestFreeDeregisters(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		before := a.spy.openRegions.Load()
		x := a.alloc(medium)
		sendFrom(a, b, x)

		receiving := a.do(recv(make([]byte, small), b))
		settle()
		async(t, func() error { return allreduce.Free(a.Group, x) }).succeeds()
		assert.Equal(t, before, a.spy.openRegions.Load())

		settle()
		b.do(send(random(small), a)).succeeds()
		receiving.succeeds()
	})
}

// TestFreeDoesNotDisturbPlainTransport checks that Free leaves a transport alone that keeps nothing registered.
func TestFreeDoesNotDisturbPlainTransport(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.do(recv(make([]byte, small), b))
		settle()

		require.NoError(t, allreduce.Free(a.Group, a.alloc(medium)))
		require.NoError(t, a.register(mem.Bytes(random(medium))).Close())
		settle()
		assert.Empty(t, a.spy.buffers(wait))
	})
}

// TestFreeByAnotherGroup checks that the next message deregisters the memory, and reports if that fails.
func TestFreeByAnotherGroup(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		x := b.alloc(medium) // the ranks share a process
		sendFrom(a, b, x)
		require.NoError(t, allreduce.Free(b.Group, x))

		a.spy.failOnce(closeRegion)
		b.do(recv(make([]byte, medium), a))
		assertInjected(t, a.do(send(random(medium), b)).result())
	})
}

// TestFreedWhileQueued frees the buffer of a blocking send, which Free cannot detect, before the send
// has touched it.
func TestFreedWhileQueued(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		a.alloc(medium) // keeps the pages mapped
		x := a.alloc(medium)
		sending := a.do(send(x, b))
		settle()
		require.NoError(t, allreduce.Free(a.Group, x))

		b.do(recv(make([]byte, medium), a))
		assert.ErrorContains(t, sending.result(), "buffer has been freed")
	})
}

func TestStartedOperationPreventsFree(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		x, y := b.alloc(small), b.alloc(small)
		w := b.start(allreduce.Batch(recv(x, a), recv(y, a)))
		assert.ErrorIs(t, allreduce.Free(b.Group, x), allreduce.ErrInvalid)
		assert.ErrorIs(t, allreduce.Free(b.Group, y), allreduce.ErrInvalid)

		a.do(allreduce.Batch(send(random(small), b), send(random(small), b))).succeeds()
		b.wait(w).succeeds()
		assert.NoError(t, allreduce.Free(b.Group, x))
		assert.NoError(t, allreduce.Free(b.Group, y))
	})
}

func TestRegisteredMemoryWorksInPlace(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		a.register(mem.Bytes(random(medium))) // another range
		x := random(large + medium)
		registration := a.register(mem.Bytes(x))

		assert.True(t, sendFrom(a, b, x[medium:]))
		assert.True(t, sendFrom(a, b, x[:medium]))
		assert.LessOrEqual(t, a.spy.callsOn(register, mem.Bytes(x)), 1)

		// Close it while another goroutine waits for the transport.
		a.do(recv(make([]byte, small), b))
		settle()
		async(t, registration.Close).succeeds()
		assert.Equal(t, 1+a.spy.callsOn(register, mem.Bytes(x)), a.spy.callsOn(closeRegion, mem.Bytes(x)))
		assert.False(t, sendFrom(a, b, x))
	})
}

func TestRegistrationIsClosedDuringSend(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		before := a.spy.openRegions.Load()
		x := random(medium)
		registration := a.register(mem.Bytes(x))
		sending := a.do(send(x, b))
		settle()

		async(t, registration.Close).succeeds()
		dst := make([]byte, medium)
		b.do(recv(dst, a)).succeeds()
		sending.succeeds()
		assertSame(t, x, dst)
		assert.Equal(t, before, a.spy.openRegions.Load())
	})
}

func TestRegistrationIsClosedAfterGroup(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		x := random(medium)
		registration := a.register(mem.Bytes(x))
		sendFrom(a, b, x)

		require.NoError(t, a.Close())
		assert.NoError(t, registration.Close())
	})
}

// TestRegistrationIsRefused checks the fallback for a limit such as RLIMIT_MEMLOCK.
func TestRegistrationIsRefused(t *testing.T) {
	withPair(t, pinning, func(t *testing.T, a, b *rank) {
		x := random(medium)
		registration := a.register(mem.Bytes(x))
		a.spy.failOnceIf(register, func(m mem.Memory) bool { return mem.Overlap(m, mem.Bytes(x)) })

		assert.False(t, sendFrom(a, b, x))
		assert.False(t, sendFrom(a, b, x))
		assert.Equal(t, 1, a.log.count("falling back to staging copies"))
		assert.NoError(t, registration.Close())
	})
}
