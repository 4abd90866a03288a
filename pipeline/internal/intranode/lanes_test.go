package intranode

import (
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

		inline := nodes[0].Lane(1, 0).end.MaxInline()
		sizes := []int{0, 1, lane.CacheLine, inline, inline + 1, lane.SmallBlock, lane.SmallBlock + 1, nodes[0].MaxPiece()}
		for _, size := range sizes {
			data := pattern(size, size)
			require.NoError(t, nodes[0].send(c, 0, data, 1, 2))

			for _, n := range nodes[1:] {
				got, err := n.Lane(0, 0).Await(t.Context(), size)
				require.NoError(t, err)
				require.Equal(t, data, got)
				n.Lane(0, 0).Consume()
			}
		}
	})
}

// TestLanesAreIndependent fills every slot of every lane. The ranks differ from their local ranks.
func TestLanesAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newHost(t, 1, 4, 6)
		c := enterAll(nodes...)
		eachSlot := func(f func(from, to *testNode, k int, data []byte)) {
			for _, from := range nodes {
				for _, to := range nodes {
					for i := range program.Lanes * lane.SlotCount {
						f(from, to, i%program.Lanes, []byte{byte(from.Rank), byte(to.Rank), byte(i)})
					}
				}
			}
		}

		for range 2 { // the second pass needs the counters of the first
			eachSlot(func(from, to *testNode, k int, data []byte) {
				q := from.Lane(to.Rank, k)
				require.True(t, q.HasRoom())
				q.SendInline(Envelope{Call: c, Length: len(data)}, nil, data)
			})
			eachSlot(func(from, to *testNode, k int, data []byte) { to.expect(c, k, data, from.Rank) })
		}

		for _, remote := range []int{0, 5, 7} {
			assert.Nil(t, nodes[0].Lane(remote, 0))
		}
		assert.Nil(t, (*Node)(nil).Lane(0, 0))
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
	_, err := n.Lane(rank, 0).Await(n.t.Context(), 0)
	return err
}

func TestSendWaitsForSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := newPair(t)
		c := enterAll(a, b)
		b.Notify()
		for i := range lane.SlotCount {
			require.NoError(t, a.send(c, 0, pattern(i, 8), 1))
		}

		sending := start(func() error { return a.send(c, 0, pattern(lane.SlotCount, 8), 1) })
		require.True(t, sending.isBlocked())

		b.expect(c, 0, pattern(0, 8), 0)
		b.Notify()
		require.NoError(t, sending.result(t))
		for i := 1; i <= lane.SlotCount; i++ {
			b.expect(c, 0, pattern(i, 8), 0)
		}
	})
}

// TestSendWaitsForSlowestReader fills all blocks with fragments that only one of two receivers consumes.
func TestSendWaitsForSlowestReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const k = 1
		nodes := newHost(t, 0, 1, 2)
		sender, fast, slow := nodes[0], nodes[1], nodes[2]
		c := enterAll(nodes...)
		fragments := sender.Capacity(sender.MaxPiece())
		fragment := func(i int) []byte { return pattern(i, sender.MaxPiece()) }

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

func TestReceiveRejectsMalformedSlot(t *testing.T) {
	const size = lane.SmallBlock
	stage := func(length int) func(*Lane, Envelope) {
		return func(l *Lane, e Envelope) {
			l.Stage(make([]byte, length), 1)
			l.SendStaged(e, nil)
		}
	}
	senders := map[string]func(*Lane, Envelope){
		"too long for the slot": func(l *Lane, e Envelope) { l.SendInline(e, nil, nil) },
		"short piece":           stage(size - 1),
		"long piece":            stage(size + 1),
	}
	for name, send := range senders {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b := newPair(t)
				e := Envelope{Call: enterAll(a, b), Length: size}
				send(a.Lane(1, 0), e)

				_, err := b.Lane(0, 0).Await(t.Context(), size)
				assert.ErrorIs(t, err, transport.ErrProtocol)
			})
		})
	}
}
