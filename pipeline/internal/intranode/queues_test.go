package intranode

import (
	"bytes"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/sys/lane"
	"github.com/ringo-ccl/ringo/transport"
)

func TestMessageSizes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newHost(t, 0, 1, 2)
		c := enterAll(nodes...)

		sizes := []int{0, 1, lane.ShortInline, lane.ShortInline + 1, lane.MaxInline, lane.MaxInline + 1, nodes[0].RingSize() / 4}
		for _, size := range sizes {
			data := pattern(size, size)
			require.NoError(t, nodes[0].send(c, 0, data, 1, 2))

			for _, n := range nodes[1:] {
				got, err := n.Queue(0, 0).Await(t.Context(), size)
				require.NoError(t, err)
				require.Equal(t, data, got)
				n.Queue(0, 0).Consume()
			}
		}
	})
}

// TestQueuesAreIndependent fills every entry of every queue. The ranks differ from their local ranks.
func TestQueuesAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newHost(t, 1, 4, 6)
		c := enterAll(nodes...)
		eachEntry := func(f func(from, to *testNode, k int, data []byte)) {
			for _, from := range nodes {
				for _, to := range nodes {
					for i := range program.Queues * lane.EntryCount {
						f(from, to, i%program.Queues, []byte{byte(from.Rank), byte(to.Rank), byte(i)})
					}
				}
			}
		}

		for range 2 { // the second pass needs the counters of the first
			eachEntry(func(from, to *testNode, k int, data []byte) {
				q := from.Queue(to.Rank, k)
				require.True(t, q.HasRoom())
				q.SendInline(Envelope{Call: c, Length: len(data)}, data)
			})
			eachEntry(func(from, to *testNode, k int, data []byte) { to.expect(c, k, data, from.Rank) })
		}

		for _, remote := range []int{0, 5, 7} {
			assert.Nil(t, nodes[0].Queue(remote, 0))
		}
		assert.Nil(t, (*Node)(nil).Queue(0, 0))
	})
}

func TestSendWakesReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		c := enterAll(a, b)
		a.Notify()

		receiving := start(func() error { return b.await(c, 0) })
		require.True(t, receiving.isBlocked())
		assert.Equal(t, 0, b.control.Log.CollectivePeer())

		// A rank that goes to sleep must announce what it has sent.
		require.NoError(t, a.send(c, 0, nil, 1))
		start(func() error { return a.await(c, 1) })
		require.NoError(t, receiving.result(t))
		assert.Equal(t, -1, b.control.Log.CollectivePeer())
	})
}

// await waits for an empty message from rank.
func (n *testNode) await(c Call, rank int) error {
	assert.Equal(n.t, n.calls.latest, c)
	_, err := n.Queue(rank, 0).Await(n.t.Context(), 0)
	return err
}

func TestSendWaitsForEntry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		c := enterAll(a, b)
		b.Notify()
		for i := range lane.EntryCount {
			require.NoError(t, a.send(c, 0, pattern(i, 8), 1))
		}

		sending := start(func() error { return a.send(c, 0, pattern(lane.EntryCount, 8), 1) })
		require.True(t, sending.isBlocked())

		b.expect(c, 0, pattern(0, 8), 0)
		b.Notify()
		require.NoError(t, sending.result(t))
		for i := 1; i <= lane.EntryCount; i++ {
			b.expect(c, 0, pattern(i, 8), 0)
		}
	})
}

// TestSendWaitsForSlowestReader fills the ring with fragments that only one of two receivers consumes.
func TestSendWaitsForSlowestReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const fragments, k = 4, 1
		nodes := newHost(t, 0, 1, 2)
		sender, fast, slow := nodes[0], nodes[1], nodes[2]
		c := enterAll(nodes...)
		fragment := func(i int) []byte { return pattern(i, sender.RingSize()/fragments) }

		for i := range fragments {
			require.NoError(t, sender.send(c, k, fragment(i), fast.Rank, slow.Rank))
			fast.expect(c, k, fragment(i), sender.Rank)
		}
		sending := start(func() error { return sender.send(c, k, fragment(fragments), fast.Rank) })
		require.True(t, sending.isBlocked())
		assert.Equal(t, slow.Rank, sender.control.Log.CollectivePeer())

		slow.expect(c, k, fragment(0), sender.Rank)
		slow.Notify()
		require.NoError(t, sending.result(t))

		fast.expect(c, k, fragment(fragments), sender.Rank)
		for i := 1; i < fragments; i++ {
			slow.expect(c, k, fragment(i), sender.Rank)
		}
	})
}

// TestAnswerReplacesQuestion checks where an answer lies, and that a compact ring asks for none.
func TestAnswerReplacesQuestion(t *testing.T) {
	for _, compact := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a, b := newPair(t)
			a.ring.SetCompact(compact)
			input, result := bytes.Repeat([]byte{1}, 1000), bytes.Repeat([]byte{2}, 1000)
			e := Envelope{Call: enterAll(a, b), Length: len(input)}

			offset, _ := a.Queue(1, 0).Stage(input)
			a.Queue(1, 0).SendQuestion(e, offset, 1)
			var f Fragment
			_, err := b.Queue(0, 0).Receive(e, len(input), false, &f)
			require.NoError(t, err)
			require.Equal(t, input, f.Data)
			require.Equal(t, !compact, b.Queue(0, 0).ShouldAnswer(&f))
			if compact {
				return
			}

			b.Queue(0, 1).Answer(e, &f, result)
			got, err := a.Queue(1, 1).Await(t.Context(), len(result))
			require.NoError(t, err)
			assert.Equal(t, result, got)
			assert.Same(t, &f.Data[0], &got[0])
		})
	}
}

func TestReceiveRejectsMalformedEntry(t *testing.T) {
	const size = lane.MaxInline + 1
	senders := map[string]func(*Queue, Envelope){
		"too long for the entry": func(q *Queue, e Envelope) { q.SendInline(e, nil) },
		"beyond the ring":        func(q *Queue, e Envelope) { q.SendStaged(e, q.n.RingSize()-size+1, 0) },
		"answer beyond the ring": func(q *Queue, e Envelope) { q.sendReference(e, answer, q.n.RingSize()-size+1, 0) },
	}
	for name, send := range senders {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b := newPair(t)
				e := Envelope{Call: enterAll(a, b), Length: size}
				send(a.Queue(1, 0), e)

				_, err := b.Queue(0, 0).Await(t.Context(), size)
				assert.ErrorIs(t, err, transport.ErrProtocol)
			})
		})
	}
}
