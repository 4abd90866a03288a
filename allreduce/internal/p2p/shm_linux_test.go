package p2p_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
)

// In shared memory, a blocking eager message may bypass the queues; see extension.MessageLane.
// These tests check that it then behaves like any other. They run in real time.

// joinOverSharedMemory returns two ranks that are connected. A small send between them completes
// before its receive is called.
func joinOverSharedMemory(t *testing.T, observer observe.Observer) (a, b *rank) {
	ranks := join(t, setup{driver: shm.New(shm.Config{}), configure: func(c *allreduce.Config) { c.Observer = observer }})
	connectQuietly(ranks[0], ranks[1])
	return ranks[0], ranks[1]
}

// sendThenRecv transfers a message that has arrived by the time of its receive.
func sendThenRecv(from, to *rank, n int) {
	from.t.Helper()
	src, dst := random(n), make([]byte, n)
	from.do(send(src, to)).succeeds()
	to.do(recv(dst, from)).succeeds()
	assertSame(from.t, src, dst)
}

// TestBypass alternates between both ways, which must agree on the numbers of the messages.
func TestBypass(t *testing.T) {
	a, b := joinOverSharedMemory(t, nil)
	for _, n := range []int{0, small, maxInline} {
		sendThenRecv(a, b, n)
		transfer(a, b, allreduce.Batch(send(random(medium), b), send(nil, b)), allreduce.Batch(recv(make([]byte, medium), a), recv(nil, a)))
		exchange(b, b, small)
	}
	assert.Equal(t, 3, len(a.spy.buffers(trySend)))
	assert.GreaterOrEqual(t, len(b.spy.buffers(tryRecv)), 3)

	// The whole batch is sent, not just its first message.
	transfer(a, b, allreduce.Batch(send(nil, b), send(nil, b)), allreduce.Batch(recv(nil, a), recv(nil, a)))
	operations := b.FlightRecord().Operations
	assert.EqualValues(t, 1+3*3+2, operations[len(operations)-1].Seq)
}

// Sizes of data that joins its header, that fits in the connection's buffers, and that exceeds them.
const (
	shortBody    = extension.MaxLanePayload
	bufferedBody = 100 << 10
	longBody     = maxEager
)

// TestBypassWithBody receives each kind of body into a longer buffer, and checks the flight record.
func TestBypassWithBody(t *testing.T) {
	a, b := joinOverSharedMemory(t, nil)
	for i, n := range []int{shortBody, bufferedBody, longBody} {
		src, dst := random(n), make([]byte, n+1)
		a.spy.forget()
		sending := a.do(send(src, b))
		eventually(t, func() bool { return len(a.spy.buffers(trySend)) > 0 })

		status, err := allreduce.RecvUpTo(t.Context(), b.Group, dst, a.Rank(), 0)
		require.NoError(t, err)
		sending.succeeds()
		assert.Equal(t, n, status.Count)
		assertSame(t, append(src, 0), dst)
		assert.Equal(t, n == longBody, a.spy.callsOn(postSend, mem.Bytes(src)) > 0, "whether %d bytes were posted", n)

		for _, r := range []*rank{a, b} {
			operations := r.FlightRecord().Operations
			last := operations[len(operations)-1]
			assert.EqualValues(t, 2+i, last.Seq)
			assert.Equal(t, n, last.Bytes)
		}
	}
}

// TestBypassMeetsTransfer sends messages around the limit of one piece to receives that cannot take the direct path.
func TestBypassMeetsTransfer(t *testing.T) {
	g := newGPU(t)
	a, b := joinOverSharedMemory(t, nil)
	for _, n := range []int{maxInline + 1, shortBody, shortBody + 1} {
		src := random(n)

		// The receiver sleeps with a posted request.
		dst := make([]byte, n)
		receiving := b.do(recv(dst, a))
		eventually(t, func() bool { return b.spy.waiting.Load() > 0 })
		a.do(send(src, b)).succeeds()
		receiving.succeeds()
		assertSame(t, src, dst)

		// The message is stored first.
		dst = make([]byte, n)
		a.do(send(src, b)).succeeds()
		_, err := b.Probe(t.Context(), a.Rank(), 0)
		require.NoError(t, err)
		b.do(recv(dst, a)).succeeds()
		assertSame(t, src, dst)

		onGPU := g.alloc(n)
		a.do(send(src, b)).succeeds()
		b.do(recvMemory(onGPU, a)).succeeds()
		assertSame(t, src, g.Host(onGPU))
	}
}

// TestBypassDoesNotTimeBody checks that an eager message adds no running time to the account, even if the receiver
// blocks between its header and its body.
func TestBypassDoesNotTimeBody(t *testing.T) {
	a, b := joinOverSharedMemory(t, nil)

	// The steady interval begins after the first message. Each one must have the credit to bypass the queues.
	for range 2 {
		src, dst := random(longBody), make([]byte, longBody)
		headerSent := make(chan struct{})
		holdBody := sync.OnceFunc(func() {
			close(headerSent)
			for len(b.running()) == 0 && t.Context().Err() == nil {
				runtime.Gosched()
			}
		})
		a.spy.on(trySend, func(mem.Memory) error {
			holdBody()
			return nil
		})

		sending := a.do(send(src, b))
		await(t, headerSent)
		b.do(recv(dst, a)).succeeds()
		sending.succeeds()
	}

	tally := b.FlightRecord().Account.Traffic[0].Tallies[0]
	require.Positive(t, tally.Steady.Calls)
	assert.Zero(t, tally.Steady.Running)
}

// TestBypassReturnsCredit sends several times the credit in one direction, for which no request is needed.
func TestBypassReturnsCredit(t *testing.T) {
	const n = 16 << 10
	a, b := joinOverSharedMemory(t, nil)
	a.spy.forget()
	b.spy.forget()

	for range 6 * maxEager / n {
		sendThenRecv(a, b, n)
	}
	sendThenRecv(b, a, small) // behind a status packet
	for _, r := range []*rank{a, b} {
		assert.Zero(t, len(r.spy.buffers(postSend))+len(r.spy.buffers(postRecv)), "requests of rank %d", r.Rank())
	}
}

// TestBypassWithUnreadBody ends a send whose header has left, and whose body waits for the receiver.
func TestBypassWithUnreadBody(t *testing.T) {
	for name, end := range map[string]func(b *rank, cancel func()){
		"canceled":     func(_ *rank, cancel func()) { cancel() },
		"peer aborted": func(b *rank, _ func()) { b.Abort(nil) },
	} {
		t.Run(name, func(t *testing.T) {
			a, b := joinOverSharedMemory(t, nil)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()

			sending := a.doWith(ctx, send(random(longBody), b))
			eventually(t, func() bool { return len(a.running()) > 0 })
			require.Equal(t, 1, len(a.spy.buffers(trySend)))

			end(b, cancel)
			assert.ErrorIs(t, sending.result(), allreduce.ErrAborted)
			assert.Error(t, b.do(recv(make([]byte, longBody), a)).result())
		})
	}
}

// TestBypassKeepsOrder calls Send while started sends are still waiting for their turn. There are more
// of them than Start posts at once, and the connection is idle, because the first ones have completed.
func TestBypassKeepsOrder(t *testing.T) {
	const started = 20
	a, b := joinOverSharedMemory(t, nil)

	// The background goroutine may post the remaining sends first, so try several times.
	for range 10 {
		want := random(started + 1)
		var sends, recvs []allreduce.Request
		got := make([]byte, len(want))
		for i := range want {
			sends = append(sends, send(want[i:i+1], b))
			recvs = append(recvs, recv(got[i:i+1], a))
		}

		sending := async(t, func() error {
			w, err := a.Start(t.Context(), allreduce.Batch(sends[:started]...))
			if err != nil {
				return err
			}
			return errors.Join(a.Do(t.Context(), sends[started]), w.Wait(t.Context()))
		})
		b.do(allreduce.Batch(recvs...)).succeeds()
		sending.succeeds()
		require.Equal(t, want, got)
	}
}

// TestBypassWithFullConnection sends more than the connection buffers, while nobody receives.
func TestBypassWithFullConnection(t *testing.T) {
	testenv.Long(t)
	const count = 2000
	a, b := joinOverSharedMemory(t, nil)
	src := random(count * maxInline)
	sending := async(t, func() error {
		for message := range slices.Chunk(src, maxInline) {
			if err := a.Do(t.Context(), send(message, b)); err != nil {
				return err
			}
		}
		return nil
	})
	eventually(t, func() bool { return len(a.running()) > 0 })

	dst := make([]byte, len(src))
	for message := range slices.Chunk(dst, maxInline) {
		b.do(recv(message, a)).succeeds()
	}
	sending.succeeds()
	assertSame(t, src, dst)
}

func TestBypassDetectsMismatch(t *testing.T) {
	for _, difference := range []string{"the type", "the count"} {
		a, b := joinOverSharedMemory(t, nil)
		sendThenRecv(a, b, small)

		a.do(send(random(small), b)).succeeds()
		err := b.do(mismatches(small, a)[difference]).result()
		assert.ErrorContains(t, err, "send/recv #3 of")
		assert.ErrorContains(t, err, "they differ in "+difference)
	}
}

func TestBypassAfterFailure(t *testing.T) {
	for name, fail := range map[string]func(a *rank, cancel func()){
		"aborted":  func(a *rank, _ func()) { a.Abort(nil) },
		"canceled": func(_ *rank, cancel func()) { cancel() },
	} {
		a, b := joinOverSharedMemory(t, nil)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		fail(a, cancel)
		assert.ErrorIs(t, a.doWith(ctx, send(random(small), b)).result(), allreduce.ErrAborted, name)
		assert.Empty(t, a.spy.buffers(trySend), name)
	}
}

func TestBypassWithGPUBuffers(t *testing.T) {
	g := newGPU(t)
	a, b := joinOverSharedMemory(t, nil)
	src, dst := g.alloc(small), g.alloc(small)
	a.do(sendMemory(src, b)).succeeds()
	b.do(recvMemory(dst, a)).succeeds()
	assertSame(t, g.Host(src), g.Host(dst))
}

// An eventChecker counts the operations that have ended, and checks that each has started and has times.
type eventChecker struct {
	t       *testing.T
	running sync.Map
	ended   atomic.Int64
}

func (*eventChecker) WantsSpans() bool { return true }

func (c *eventChecker) Observe(_ context.Context, e observe.Event) {
	o := &e.Operation
	key := fmt.Sprint(e.Group.Rank, o.ID)
	if e.Kind == observe.OperationStarted {
		c.running.Store(key, o.Start)
	}
	if e.Kind == observe.OperationEnded {
		start, _ := c.running.LoadAndDelete(key)
		assert.Equal(c.t, start, o.Start)
		assert.NotZero(c.t, o.Start)
		assert.GreaterOrEqual(c.t, o.End, o.Start)
		c.ended.Add(1)
	}
}

func TestObservedMessagesBypassTheQueues(t *testing.T) {
	events := eventChecker{t: t}
	a, b := joinOverSharedMemory(t, &events)
	sendThenRecv(a, b, small)
	assert.Len(t, a.spy.buffers(trySend), 1)
	assert.NotEmpty(t, b.spy.buffers(tryRecv))
	assert.EqualValues(t, 4, events.ended.Load())

	for _, n := range []int{shortBody, bufferedBody, longBody} {
		sending := a.do(send(random(n), b))
		b.do(recv(make([]byte, n), a)).succeeds()
		sending.succeeds()
	}
	assert.EqualValues(t, 10, events.ended.Load())
}

// inaccessible returns memory that can be neither read nor written.
func inaccessible(t *testing.T, n int) []byte {
	page, err := unix.Mmap(-1, 0, n, unix.PROT_NONE, unix.MAP_PRIVATE|unix.MAP_ANON)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, unix.Munmap(page)) })
	return page
}

func TestInaccessibleBuffer(t *testing.T) {
	testenv.Long(t)
	for name, run := range map[string]func(a, b *rank, x []byte) *call{
		"send":         func(a, b *rank, x []byte) *call { return a.do(send(x, b)) },
		"send to self": func(a, _ *rank, x []byte) *call { return a.do(send(x, a)) },
		"receive": func(a, b *rank, x []byte) *call {
			b.do(send(random(len(x)), a)).succeeds()
			return a.do(recv(x, b))
		},
		"started receive": func(a, b *rank, x []byte) *call {
			b.do(send(random(len(x)), a)).succeeds()
			return a.wait(a.start(recv(x, b)))
		},
	} {
		for _, n := range []int{small, shortBody, bufferedBody} {
			t.Run(fmt.Sprint(name, "/", n), func(t *testing.T) {
				x := inaccessible(t, n)
				a, b := joinOverSharedMemory(t, nil)
				err := run(a, b, x).result()
				assert.ErrorContains(t, err, transport.ErrFault.Error())
				assertBlames(t, err, a)
			})
		}
	}
}

// TestBypassReadsLastPacket cannot answer that packet, so no completion follows to wake the receive.
func TestBypassReadsLastPacket(t *testing.T) {
	a, b := joinOverSharedMemory(t, nil)
	signaled := b.ignoreSignals()
	b.spy.on(postSend, func(mem.Memory) error { return transport.ErrPeerClosed })

	a.startClose()
	await(t, signaled)
	assert.ErrorIs(t, b.do(recv(nil, a)).result(), allreduce.ErrPeerLeft)
}

// joinWithoutTimer is like joinOverSharedMemory, but only callers drive the ranks.
func joinWithoutTimer(t *testing.T) (a, b *rank) {
	configure := func(c *allreduce.Config) { testhook.SetHandoffDelay(c, time.Hour) }
	ranks := join(t, setup{driver: shm.New(shm.Config{}), configure: configure})
	connectQuietly(ranks[0], ranks[1])
	return ranks[0], ranks[1]
}

func TestBypassPassesListener(t *testing.T) {
	const messages, stopTag = 20, 7
	for _, source := range []int{0, allreduce.AnySource} {
		a, b := joinWithoutTimer(t)
		listener := b.start(allreduce.RecvUpToRequest[byte](nil, source, stopTag))

		// The first message goes to the request that the listener has posted.
		sendThenRecv(a, b, small)
		b.spy.forget()
		for range messages {
			sendThenRecv(a, b, small)
			sendThenRecv(b, a, small)
		}
		assert.Equal(t, messages, len(b.spy.buffers(tryRecv)))
		assert.Equal(t, messages, len(b.spy.buffers(trySend)))

		require.NoError(t, allreduce.SendTagged[byte](t.Context(), a.Group, nil, b.Rank(), stopTag))
		sendThenRecv(a, b, small)
		assert.False(t, listener.Cancel(), "the listener has missed its message")
	}
}

func TestBypassDoesNotOvertakeOlderReceive(t *testing.T) {
	a, b := joinWithoutTimer(t)
	first, second := random(small), random(small)
	older, newer := make([]byte, small), make([]byte, small)

	// A message for another tag uses up the request that the start has posted.
	started := b.start(recv(older, a))
	require.NoError(t, allreduce.SendTagged[byte](t.Context(), a.Group, nil, b.Rank(), 1))
	require.NoError(t, allreduce.RecvTagged[byte](t.Context(), b.Group, nil, a.Rank(), 1))

	a.do(send(first, b)).succeeds()
	a.do(send(second, b)).succeeds()
	b.do(recv(newer, a)).succeeds()
	b.wait(started).succeeds()
	assertSame(t, first, older)
	assertSame(t, second, newer)
}

// TestBypassLetsListenerMatch only sends, and checks the limit of maxSkipped on both sides.
func TestBypassLetsListenerMatch(t *testing.T) {
	for sends, matches := range map[int]bool{64: false, 65: true} {
		a, b := joinWithoutTimer(t)
		listener := b.start(recv(nil, a))
		a.do(send(nil, b)).succeeds()

		for range sends {
			sendThenRecv(b, a, small)
		}
		assert.Equal(t, matches, !listener.Cancel(), "after %d sends", sends)
		if !matches {
			b.do(recv(nil, a)).succeeds()
		}
	}
}
