package p2p_test

import (
	"context"
	"math"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

const anySource, anyTag = allreduce.AnySource, allreduce.AnyTag

// protocolSizes has one size for each way in which a message travels.
var protocolSizes = []int{0, small, medium, large}

func tagged(r allreduce.Request, tag int) allreduce.Request {
	r.Tag = tag
	return r
}

// statusOf returns the status of a message of n bytes.
func statusOf(from *rank, tag, n int) allreduce.Status {
	return allreduce.Status{Source: from.Rank(), Tag: tag, Count: n, Type: reduce.TypeOf[byte]()}
}

// A message is a started send of random bytes.
type message struct {
	*allreduce.Work
	data   []byte
	status allreduce.Status
}

func (r *rank) startSend(to *rank, tag, n int) message {
	r.t.Helper()
	data := random(n)
	return message{Work: r.start(tagged(send(data, to), tag)), data: data, status: statusOf(r, tag, n)}
}

// A receive is a started RecvUpTo with room for any message of these tests.
type receive struct {
	*allreduce.Work
	r   *rank
	dst []byte
}

func (r *rank) startRecv(source, tag int) receive {
	r.t.Helper()
	dst := make([]byte, large+1)
	return receive{Work: r.start(allreduce.RecvUpToRequest(dst, source, tag)), r: r, dst: dst}
}

// gets waits for the receive and for m, and checks that they have matched.
func (x receive) gets(m message) {
	t := x.r.t
	t.Helper()
	x.r.wait(x.Work).succeeds()
	require.Equal(t, m.status, x.Status())
	assertSame(t, m.data, x.dst[:len(m.data)])
	assert.Zero(t, x.dst[len(m.data)], "the byte after the message")
	x.r.wait(m.Work).succeeds()
}

// withRanks runs f in virtual time on a new group.
func withRanks(t *testing.T, s setup, f func(t *testing.T, ranks []*rank)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(t, join(t, s)) })
}

func TestTagsSelectMessages(t *testing.T) {
	forEachTransport(t, func(_ *testing.T, a, b *rank) {
		for _, to := range []*rank{b, a} {
			var messages []message
			for i, n := range protocolSizes {
				messages = append(messages, a.startSend(to, allreduce.MaxTag-i, n))
			}
			for _, m := range slices.Backward(messages) {
				to.startRecv(a.Rank(), m.status.Tag).gets(m)
			}
		}
	})
}

// TestMessagesDoNotOvertake sends short messages behind long ones, which take more steps to arrive.
func TestMessagesDoNotOvertake(t *testing.T) {
	forEachTransport(t, func(_ *testing.T, a, b *rank) {
		for _, to := range []*rank{b, a} {
			var messages []message
			for i, n := range slices.Backward(protocolSizes) {
				messages = append(messages, a.startSend(to, i, n))
			}
			for _, m := range messages {
				to.startRecv(anySource, anyTag).gets(m)
			}
		}
	})
}

func TestEarliestReceiveWins(t *testing.T) {
	const tag = 7
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		for _, from := range []*rank{a, b} {
			otherTag := b.startRecv(anySource, tag+1)
			receives := []receive{
				b.startRecv(anySource, tag),
				b.startRecv(from.Rank(), anyTag),
				b.startRecv(anySource, anyTag),
				b.startRecv(from.Rank(), tag),
			}
			for i, r := range receives {
				r.gets(from.startSend(b, tag, protocolSizes[i]))
			}
			assert.True(t, otherTag.Cancel())
		}
	})
}

// TestAnySourceConnectsOnlyToSenders has a sender that dials, and one that asks to be dialed.
func TestAnySourceConnectsOnlyToSenders(t *testing.T) {
	withRanks(t, setup{size: 5}, func(t *testing.T, ranks []*rank) {
		receiver := ranks[2]
		for _, from := range []*rank{ranks[1], ranks[3]} {
			r := receiver.startRecv(anySource, 0)
			assertPending(t, r.Done())
			r.gets(from.startSend(receiver, 0, medium))
		}

		settle()
		assert.Len(t, receiver.spy.buffers(connect), 2)
		assert.Empty(t, ranks[0].spy.buffers(open))
		assert.Empty(t, ranks[4].spy.buffers(open))
	})
}

func TestAnySourceIsFair(t *testing.T) {
	const backlog = 20
	withRanks(t, setup{size: 3}, func(t *testing.T, ranks []*rank) {
		receiver, senders := ranks[0], ranks[1:]
		for _, from := range senders {
			exchange(from, receiver, small)
			for range backlog {
				from.do(send(nil, receiver)).succeeds()
			}
		}
		settle()

		var received [3]int
		for range 2 * backlog {
			status, err := allreduce.RecvUpTo[byte](t.Context(), receiver.Group, nil, anySource, 0)
			require.NoError(t, err)
			received[status.Source]++
			assert.InDelta(t, received[1], received[2], backlog/4)
			synctest.Wait()
		}
	})
}

func TestAnySourceOnTwoTransports(t *testing.T) {
	ranks := join(t, onTwoHosts(inproc.NewNetwork(inproc.Config{})))
	for _, n := range protocolSizes {
		for _, from := range ranks {
			ranks[1].startRecv(anySource, anyTag).gets(from.startSend(ranks[1], 1, n))
		}
	}
}

func TestAnySourceAfterAllOthersLeft(t *testing.T) {
	for _, blocking := range []bool{false, true} {
		withRanks(t, setup{size: 4}, func(t *testing.T, ranks []*rank) {
			receiver := ranks[1]
			orphan := receiver.startRecv(anySource, 1)
			last := ranks[2].startSend(receiver, 0, small)
			require.NoError(t, ranks[2].Close())
			require.NoError(t, ranks[0].Close())
			assertPending(t, orphan.Done())

			require.NoError(t, ranks[3].Close())
			assert.ErrorIs(t, receiver.wait(orphan.Work).result(), allreduce.ErrPeerLeft)
			receiver.startRecv(anySource, anyTag).gets(last)

			if blocking {
				err := receiver.do(allreduce.RecvRequest[byte](nil, anySource)).result()
				assert.ErrorIs(t, err, allreduce.ErrPeerLeft)
			}
			assert.NoError(t, receiver.Close())
		})
	}
}

func TestRecvUpToRejectsLongerMessage(t *testing.T) {
	for _, n := range protocolSizes[1:] {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			a.startSend(b, 0, n)
			dst := make([]byte, n)
			_, err := allreduce.RecvUpTo(t.Context(), b.Group, dst[:n-1], anySource, anyTag)
			assert.ErrorIs(t, err, allreduce.ErrMismatch)
			assertSame(t, make([]byte, n), dst)
			settle()
		})
	}
}

func TestRecvOfShorterMessageSuggestsRecvUpTo(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.startSend(b, 0, small)
		err := allreduce.Recv(t.Context(), b.Group, make([]byte, small+1), a.Rank())
		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.ErrorContains(t, err, "use RecvUpTo")
		settle()
	})
}

func TestRecvNew(t *testing.T) {
	forEachTransport(t, func(t *testing.T, a, b *rank) {
		for _, n := range protocolSizes {
			for _, limit := range []int{n, math.MaxInt} {
				src := slices.Repeat([]int16{-2}, n)
				w := a.start(tagged(allreduce.SendRequest(src, b.Rank()), 3))

				got, status, err := allreduce.RecvNew[int16](t.Context(), b.Group, limit, anySource, anyTag)
				require.NoError(t, err)
				assert.True(t, slices.Equal(src, got))
				assert.Equal(t, allreduce.Status{Source: a.Rank(), Tag: 3, Count: n, Type: reduce.Int16}, status)
				a.wait(w).succeeds()
			}
		}
	})
}

func TestRecvNewAllocatesNothingBeyondLimit(t *testing.T) {
	const n = 32 << 20
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		a.start(send(make([]byte, n), b))

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		got, _, err := allreduce.RecvNew[byte](t.Context(), b.Group, n-1, a.Rank(), 0)
		runtime.ReadMemStats(&after)

		assert.ErrorIs(t, err, allreduce.ErrMismatch)
		assert.Nil(t, got)
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(n/2))
		settle()
	})
}

// probe runs Probe on a goroutine of its own, and checks the status.
func (r *rank) probe(source, tag int, want allreduce.Status) *call {
	return async(r.t, func() error {
		status, err := r.Probe(context.Background(), source, tag)
		assert.Equal(r.t, want, status)
		return err
	})
}

// tryProbe calls TryProbe several times, and returns the last result. It requires virtual time.
func (r *rank) tryProbe(source, tag int) (status allreduce.Status, found bool) {
	r.t.Helper()
	for attempt := 0; attempt < 100 && !found; attempt++ {
		settle()
		var err error
		status, found, err = r.TryProbe(source, tag)
		require.NoError(r.t, err)
	}
	return status, found
}

func TestProbe(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		for _, from := range []*rank{a, b} {
			for _, n := range protocolSizes {
				want := statusOf(from, 2, n)
				probes := []*call{b.probe(from.Rank(), 2, want), b.probe(anySource, 2, want)}
				other := from.startSend(b, 1, small)
				assertPending(t, probes[0].done)

				m := from.startSend(b, 2, n)
				probes[0].succeeds()
				probes[1].succeeds()
				b.probe(anySource, anyTag, other.status).succeeds()
				b.startRecv(anySource, 2).gets(m)
				b.startRecv(anySource, anyTag).gets(other)
			}
		}
	})
}

func TestTryProbe(t *testing.T) {
	for _, source := range []int{0, anySource} {
		withPair(t, setup{}, func(t *testing.T, a, b *rank) {
			for _, n := range protocolSizes {
				m := a.startSend(b, 1, n)
				status, found := b.tryProbe(source, anyTag)
				require.True(t, found)
				assert.Equal(t, m.status, status)

				status, found = b.tryProbe(source, 2)
				assert.False(t, found)
				assert.Zero(t, status)
				b.startRecv(source, 1).gets(m)
			}
			assert.Empty(t, b.running())
		})
	}
}

func TestTryProbeAfterPeerLeft(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		require.NoError(t, a.Close())

		_, found, err := b.TryProbe(a.Rank(), anyTag)
		assert.False(t, found)
		assert.ErrorIs(t, err, allreduce.ErrPeerLeft)
		assert.NoError(t, b.Close())
	})
}

func TestCancel(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		for _, source := range []int{a.Rank(), anySource} {
			for _, n := range protocolSizes {
				canceled, next := b.startRecv(source, 0), b.startRecv(source, 0)
				waiting := b.wait(canceled.Work)
				settle()
				assert.True(t, canceled.Cancel())
				assert.False(t, canceled.Cancel())
				assert.ErrorIs(t, waiting.result(), allreduce.ErrWithdrawn)

				m := a.startSend(b, 0, n)
				assert.False(t, m.Cancel())
				next.gets(m)
				assert.False(t, next.Cancel())
				assertSame(t, make([]byte, n), canceled.dst[:n])
				assert.Zero(t, canceled.Status())
				assert.Zero(t, m.Status())
			}
		}

		barrier := a.start(allreduce.BarrierRequest())
		assert.False(t, barrier.Cancel())
		b.do(allreduce.BarrierRequest()).succeeds()
		a.wait(barrier).succeeds()
		assert.Zero(t, barrier.Status())
	})
}

func TestCancelBatch(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		batch := allreduce.Batch(recv(nil, a), allreduce.RecvUpToRequest[byte](nil, anySource, 1))
		assert.True(t, b.start(batch).Cancel())

		w := b.start(batch)
		a.do(send(nil, b)).succeeds()
		settle()
		assert.False(t, w.Cancel(), "one receive has matched")
		a.do(tagged(send(nil, b), 1)).succeeds()
		b.wait(w).succeeds()
		assert.Equal(t, statusOf(a, 1, 0), w.Status())
	})
}

func TestDoneContextLeavesMessage(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		m := a.startSend(b, 0, small)
		b.probe(a.Rank(), 0, m.status).succeeds()
		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		r := recv(make([]byte, small), a)
		_, probeErr := b.Probe(ctx, a.Rank(), 0)
		for _, err := range []error{probeErr, b.Do(ctx, r), b.wait(b.startWith(ctx, r)).result()} {
			assert.ErrorIs(t, err, allreduce.ErrWithdrawn)
			assert.ErrorIs(t, err, context.Canceled)
		}
		b.startRecv(a.Rank(), 0).gets(m)
	})
}

// TestDeadlineRacesWithArrival lets a deadline and a send coincide in virtual time.
func TestDeadlineRacesWithArrival(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		for i := range 40 {
			src := random(protocolSizes[i%len(protocolSizes)])
			dst := make([]byte, len(src))
			sending := async(t, func() error {
				<-time.After(time.Second)
				return a.Do(t.Context(), send(src, b))
			})

			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			var err error
			if i < 20 {
				err = b.doWith(ctx, recv(dst, a)).result()
			} else {
				err = b.wait(b.startWith(ctx, recv(dst, a))).result()
			}
			cancel()

			if err != nil {
				require.ErrorIs(t, err, allreduce.ErrWithdrawn)
				require.ErrorIs(t, err, context.DeadlineExceeded)
				b.do(recv(dst, a)).succeeds()
			}
			sending.succeeds()
			assertSame(t, src, dst)
		}
	})
}

func TestContextEndsBetweenMessagesOfBatch(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		ctx, cancel := context.WithCancel(t.Context())
		receiving := b.doWith(ctx, allreduce.Batch(recv(nil, a), recv(nil, a)))
		a.do(send(nil, b)).succeeds()
		settle()
		cancel()

		err := receiving.result()
		assert.ErrorIs(t, err, context.Canceled)
		assert.ErrorContains(t, err, "1 of 2 receives")
		assert.NotErrorIs(t, err, allreduce.ErrWithdrawn, "repeating the batch would overwrite the first message")
		exchange(a, b, small)
	})
}

func TestBatchOutlastsDeadlineAfterFirstMatch(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		receiving := b.doWith(ctx, allreduce.Batch(recv(nil, a), recv(nil, a)))
		a.do(send(nil, b)).succeeds()
		<-time.After(transport.DefaultPeerTimeout)
		a.do(send(nil, b)).succeeds()
		receiving.succeeds()
	})
}

func TestDeadlineEndsBatchWithMissingMessage(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		receiving := b.doWith(ctx, allreduce.Batch(recv(nil, a), recv(nil, a)))
		a.do(send(nil, b)).succeeds()
		<-time.After(2 * transport.DefaultPeerTimeout)

		err := receiving.result()
		assert.ErrorIs(t, err, allreduce.ErrTimeout)
		assert.Error(t, b.do(send(nil, a)).result(), "a polling loop would overwrite the first message")
		assert.ErrorContains(t, err, "pass the deadline to Wait")
	})
}

func TestMatchedReceiveOutlastsDeadline(t *testing.T) {
	slow := inproc.NewNetwork(inproc.Config{Latency: 2 * time.Second})
	withPair(t, setup{driver: slow}, func(t *testing.T, a, b *rank) {
		m := a.startSend(b, 0, large)
		b.probe(a.Rank(), 0, m.status).succeeds()

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		got := make([]byte, large)
		b.doWith(ctx, recv(got, a)).succeeds()
		require.Error(t, ctx.Err())
		assertSame(t, m.data, got)
		a.wait(m.Work).succeeds()
	})
}

// startNumbers starts n sends, each of which has its index as its tag and its data.
func startNumbers(t testing.TB, g *allreduce.Group, to, n int) (sends []*allreduce.Work) {
	for i := range n {
		w, err := g.Start(t.Context(), tagged(allreduce.SendRequest([]int{i}, to), i))
		require.NoError(t, err)
		sends = append(sends, w)
	}
	return sends
}

// Most of these messages exceed the credit. The receiver closes before it has cleared them all.
func TestShortMessagesBehindUsedCreditTakeNoRoundTrips(t *testing.T) {
	testenv.Long(t)
	const messages = 6000
	withPair(t, setup{driver: inproc.NewNetwork(inproc.Config{Latency: time.Millisecond})}, func(t *testing.T, a, b *rank) {
		sends := startNumbers(t, a.Group, b.Rank(), messages)
		_, err := b.Probe(t.Context(), a.Rank(), messages-1)
		require.NoError(t, err)

		start := time.Now()
		for tag := range messages {
			require.NoError(t, allreduce.RecvTagged(t.Context(), b.Group, []int{0}, a.Rank(), tag))
		}
		assert.Zero(t, time.Since(start))

		require.NoError(t, b.Close())
		for _, w := range sends {
			require.NoError(t, w.Wait(t.Context()))
		}
	})
}

func TestTryProbeReadsPastManyMessages(t *testing.T) {
	const messages = 1000
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		exchange(a, b, small)
		startNumbers(t, a.Group, b.Rank(), messages)
		settle()

		// The network has no buffers, so the sender must keep pace.
		b.spy.on(poll, func(mem.Memory) error {
			synctest.Wait()
			return nil
		})
		_, found, err := b.TryProbe(a.Rank(), messages-1)
		b.spy.on(poll, nil)
		require.NoError(t, err)
		assert.True(t, found)

		for tag := range messages {
			require.NoError(t, allreduce.RecvTagged(t.Context(), b.Group, []int{0}, a.Rank(), tag))
		}
	})
}

func TestManyTagsInReverseOrder(t *testing.T) {
	testenv.Long(t)
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		got := []int{0}
		for i, w := range slices.Backward(startNumbers(t, a.Group, b.Rank(), 50_000)) {
			require.NoError(t, allreduce.RecvTagged(ctx, b.Group, got, a.Rank(), i))
			require.Equal(t, i, got[0])
			require.NoError(t, w.Wait(ctx))
		}
	})
}

// TestPersistentWildcards checks that a match does not narrow the request for its later runs.
func TestPersistentWildcards(t *testing.T) {
	withRanks(t, setup{size: 3}, func(t *testing.T, ranks []*rank) {
		receiver := ranks[1]
		dst := make([]byte, large+1)
		p, err := receiver.Prepare(allreduce.RecvUpToRequest(dst, anySource, anyTag))
		require.NoError(t, err)

		for i, n := range protocolSizes {
			w, err := p.Start(t.Context())
			require.NoError(t, err)
			require.True(t, w.Cancel())
			require.ErrorIs(t, w.Wait(t.Context()), allreduce.ErrWithdrawn)

			w, err = p.Start(t.Context())
			require.NoError(t, err)
			receive{Work: w, r: receiver, dst: dst}.gets(ranks[i%len(ranks)].startSend(receiver, i, n))
		}
		assert.NoError(t, p.Close())
	})
}

func TestInvalidArguments(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		x := make([]byte, small)
		for name, r := range map[string]allreduce.Request{
			"send to any rank":    allreduce.SendRequest(x, anySource),
			"send with any tag":   tagged(send(x, b), anyTag),
			"negative tag":        tagged(recv(x, b), -1),
			"negative source":     allreduce.RecvUpToRequest(x, -1, 0),
			"source out of range": allreduce.RecvUpToRequest(x, 2, 0),
			"tag on a batch":      tagged(allreduce.Batch(send(x, b)), 1),
			"tag on inner batch":  allreduce.Batch(tagged(allreduce.Batch(send(x, b)), 1)),
			"tag on a barrier":    tagged(allreduce.BarrierRequest(), 1),
		} {
			assert.ErrorIs(t, a.Do(t.Context(), r), allreduce.ErrInvalid, name)
			_, err := a.Start(t.Context(), r)
			assert.ErrorIs(t, err, allreduce.ErrInvalid, name)
			_, err = a.Prepare(r)
			assert.ErrorIs(t, err, allreduce.ErrInvalid, name)
		}

		_, _, err := allreduce.RecvNew[byte](t.Context(), a.Group, -1, 1, 0)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		_, _, err = allreduce.RecvNew[string](t.Context(), a.Group, 1, 1, 0)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		_, err = a.Probe(t.Context(), 2, 0)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		_, _, err = a.TryProbe(1, -1)
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
		exchange(a, b, small)
	})
}

// TestExplainPredictsProtocol sends to a rank that is reading, but has no matching receive.
func TestExplainPredictsProtocol(t *testing.T) {
	withPair(t, setup{}, func(t *testing.T, a, b *rank) {
		b.startRecv(a.Rank(), 1)
		for n, protocol := range map[int]string{maxEager: "eager", maxEager + 1: "rendezvous"} {
			choice, err := a.Explain(send(make([]byte, n), b))
			require.NoError(t, err)
			assert.Equal(t, protocol, choice.Protocol)

			m := a.startSend(b, 0, n)
			if protocol == "eager" {
				await(t, m.Done())
			} else {
				assertPending(t, m.Done())
			}
			b.startRecv(a.Rank(), 0).gets(m)
		}

		_, err := a.Explain(allreduce.Batch(send(nil, b)))
		assert.ErrorIs(t, err, allreduce.ErrInvalid)
	})
}
