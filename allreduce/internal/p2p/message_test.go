package p2p_test

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// forEachTransport runs f on each kind of transport that the engine treats differently.
func forEachTransport(t *testing.T, f func(t *testing.T, a, b *rank)) {
	for name, s := range map[string]setup{
		"plain":          {},
		"pinning":        {options: options{pins: true}},
		"without Rebind": {options: options{noRebind: true}},
		"short queues":   {driver: inproc.NewNetwork(inproc.Config{QueueDepth: 4})},
	} {
		t.Run(name, func(t *testing.T) { withPair(t, s, f) })
	}
}

func TestSizes(t *testing.T) {
	testenv.Long(t)
	forEachTransport(t, func(_ *testing.T, a, b *rank) {
		for _, n := range []int{0, 1, maxInline, maxInline + 1, pinnedFragment, pinnedFragment + 1, maxEager, maxEager + 1, large, small} {
			exchange(a, b, n)
			exchange(b, a, n)
		}
	})
}

// TestOrder queues more messages than a connection takes at once, first on one side and then on the other.
func TestOrder(t *testing.T) {
	forEachTransport(t, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		for _, senderFirst := range []bool{true, false} {
			var sent, received [][]byte
			var sends, recvs []allreduce.Request
			for _, n := range slices.Concat(slices.Repeat([]int{small}, 40), slices.Repeat([]int{medium, 0, maxInline}, 10)) {
				src, dst := random(n), make([]byte, n)
				sent = append(sent, src)
				received = append(received, dst)
				sends = append(sends, send(src, b))
				recvs = append(recvs, recv(dst, a))
			}

			if senderFirst {
				startThenDo(a, sends, b, recvs)
			} else {
				startThenDo(b, recvs, a, sends)
			}
			assert.Equal(t, sent, received)
		}
	})
}

// startThenDo starts the early requests one by one, and later runs their counterparts as a batch.
func startThenDo(first *rank, early []allreduce.Request, second *rank, late []allreduce.Request) {
	var started []*allreduce.Work
	for _, request := range early {
		started = append(started, first.start(request))
	}
	settle()

	second.do(allreduce.Batch(late...)).succeeds()
	for _, w := range started {
		first.wait(w).succeeds()
	}
}

func TestEmptyBatch(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.do(allreduce.Batch()).succeeds()
		await(t, a.start(allreduce.Batch()).Done())
		settle()
		assert.Empty(t, a.FlightRecord().Running)
		exchange(a, b, small)
	})
}

// TestStreamsAreIndependent checks that an unmatched message blocks neither the other direction nor
// other peers.
func TestStreamsAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ranks := join(t, setup{size: 3, options: options{pins: true}})
		a, b := ranks[0], ranks[1]
		c := ranks[2]

		batch := a.do(allreduce.Batch(send(random(large), b), send(random(small), c)))
		c.do(recv(make([]byte, small), a)).succeeds()
		exchange(b, a, large)
		exchange(a, c, large)
		assertPending(t, batch.done)

		b.do(recv(make([]byte, large), a)).succeeds()
		batch.succeeds()
	})
}

// TestFragmentSize checks the longest request, which limits the memory for bounce buffers.
func TestFragmentSize(t *testing.T) {
	testenv.Long(t)
	for _, test := range []struct {
		name  string
		setup setup
		want  int
	}{
		{"two ranks", setup{}, 4 << 20},
		{"three ranks", setup{size: 3}, 2 << 20},
		{"many ranks", setup{size: 17}, 512 << 10},
		{"pinning", setup{options: options{pins: true}}, pinnedFragment},
		{"limited by the transport", setup{options: options{maxMessage: 1 << 20}}, 1 << 20},
	} {
		withPair(t, test.setup, func(t *testing.T, a, b *rank) {
			exchange(a, b, maxEager+test.want+1) // the announcement takes maxEager bytes along
			longest := 0
			for _, buffer := range a.spy.buffers(postSend) {
				longest = max(longest, buffer.Len())
			}
			assert.Equal(t, test.want, longest, test.name)
		})
	}
}

// mismatches returns receives that do not match a send of n bytes, and the difference.
func mismatches(n int, from *rank) map[string]allreduce.Request {
	return map[string]allreduce.Request{
		"the type":  allreduce.RecvRequest(make([]int8, n), from.Rank()),
		"the count": allreduce.RecvRequest(make([]byte, n-1), from.Rank()),
	}
}

// testMismatch checks that the third message from one rank to another, of n bytes, is rejected.
func testMismatch(t *testing.T, from, to *rank, n int, difference string) {
	exchange(from, to, small)
	exchange(from, to, small)

	sending := from.do(send(random(n), to))
	err := to.do(mismatches(n, from)[difference]).result()
	require.ErrorIs(t, err, allreduce.ErrMismatch)
	assert.ErrorContains(t, err, "send/recv #3 of")
	assert.ErrorContains(t, err, "they differ in "+difference)
	_ = sending.result() // may complete before the mismatch is detected
}

func TestMismatch(t *testing.T) {
	for _, difference := range []string{"the type", "the count"} {
		for _, n := range []int{small, maxInline + 1, medium} {
			withPair(t, setup{}, func(t *testing.T, a, b *rank) { testMismatch(t, a, b, n, difference) })
		}
		withPair(t, setup{}, func(t *testing.T, a, _ *rank) { testMismatch(t, a, a, small, difference) })
	}
}

// TestProtocolErrors lets the transport deliver a request with the wrong number or length.
func TestProtocolErrors(t *testing.T) {
	const headerSize = 32
	renumber := func(c *transport.Completion) { c.Seq++ }
	shorten := func(c *transport.Completion) { c.N-- }

	for _, test := range []struct {
		name       string
		sent, want int // the lengths of the message and of the receive
		request    int // the length of the request that is damaged
		damage     func(*transport.Completion)
	}{
		{name: "inline data out of order", sent: small, want: small, request: headerSize + small, damage: renumber},
		{name: "inline data cut", sent: small, want: small, request: headerSize + small, damage: shorten},
		{name: "fragment out of order", sent: medium, want: medium, request: medium, damage: renumber},
		{name: "fragment cut", sent: medium, want: medium, request: medium, damage: shorten},
		// A damaged header says nothing about the peer's call, so these are not mismatches.
		{name: "header out of order", sent: 0, want: small, request: headerSize, damage: renumber},
		{name: "header cut", sent: 0, want: small, request: headerSize, damage: shorten},
	} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			b.spy.onCompletion(func(c *transport.Completion) {
				if c.N == test.request {
					test.damage(c)
				}
			})

			a.do(send(random(test.sent), b))
			err := b.do(recv(make([]byte, test.want), a)).result()
			assert.ErrorIs(t, err, transport.ErrProtocol, test.name)
			assertBlames(t, err, a)
		})
	}
}

func TestBlockingSendToSelfIsBuffered(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, _ *rank) {
		var sent [][]byte
		for _, n := range []int{small, 0, medium} {
			x := random(n)
			sent = append(sent, slices.Clone(x))
			a.do(send(x, a)).succeeds()
			clear(x)
		}
		assert.Empty(t, a.FlightRecord().Running)

		for _, want := range sent {
			got := make([]byte, len(want))
			a.do(recv(got, a)).succeeds()
			assertSame(t, want, got)
		}
		assert.Empty(t, a.spy.buffers(connect))
	})
}

func TestStartedSendToSelfWaits(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, _ *rank) {
		first, second := random(medium), random(medium)
		started := a.start(send(first, a))
		a.do(send(second, a)).succeeds()
		assertPending(t, started.Done())

		got := make([]byte, 2*medium)
		a.do(allreduce.Batch(recv(got[:medium], a), recv(got[medium:], a))).succeeds()
		assertSame(t, slices.Concat(first, second), got)
		a.wait(started).succeeds()
	})
}

func TestRecvFromSelfWaits(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, _ *rank) {
		src, dst := random(medium), make([]byte, medium)
		receiving := a.do(recv(dst, a))
		assertPending(t, receiving.done)

		a.do(send(src, a)).succeeds()
		receiving.succeeds()
		assertSame(t, src, dst)
	})
}

// TestSteadyStateDoesNotAllocate uses the transport without a spy, which would allocate.
func TestSteadyStateDoesNotAllocate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := inproc.NewNetwork(inproc.Config{})
		ranks := join(t, setup{configure: func(c *allreduce.Config) { c.Drivers = []transport.Driver{network} }})
		a, b := ranks[0], ranks[1]
		exchange(a, b, small)

		// The receive is persistent, and the send is blocking.
		receive, err := b.Prepare(recv(make([]byte, medium), a))
		require.NoError(t, err)
		x := random(medium)
		ctx := t.Context()
		allocations := testing.AllocsPerRun(100, func() {
			w, err := receive.Start(ctx)
			if err == nil {
				err = errors.Join(allreduce.Send(ctx, a.Group, x, 1), w.Wait(ctx))
			}
			if err != nil {
				t.Fatal(err)
			}
		})
		assert.Zero(t, allocations)
	})
}
