package steps

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/transport"
)

// countingConn counts the messages that it has accepted.
type countingConn struct {
	transport.Conn
	sent int
}

func (c *countingConn) PostSend(r transport.Request) error {
	err := c.Conn.PostSend(r)
	if err == nil {
		c.sent++
	}
	return err
}

// TestRecordsShareBuffer sends two records that fill a buffer exactly, and two that exceed it. They are the second
// round of a Bruck allgather.
func TestRecordsShareBuffer(t *testing.T) {
	const half = (BufferSize - job.FingerprintSize) / 2
	for count, want := range map[int]int{half: 1, half + 1: 2} {
		inGroup(t, fmt.Sprint(count), layout{0, 1, 2, 3}, func(t *testing.T, g *group) {
			conn := &countingConn{Conn: g.ranks[0].conns[2]}
			g.ranks[0].AddPeer(2, conn)

			g.run([]*collective{g.prepare(request{collective: schedule.AllGather, algorithm: bruck, count: count})})
			assert.Equal(t, want, conn.sent)
		})
	}
}

// TestSendsExceedQueue uses a Bruck allgather whose last round has more buffers than a connection accepts.
func TestSendsExceedQueue(t *testing.T) {
	inGroup(t, "16 hosts", layout{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}, func(_ *testing.T, g *group) {
		g.run([]*collective{g.prepare(request{collective: schedule.AllGather, algorithm: bruck, count: program.MaxSmall - 1})})
	})
}

func TestScarceBuffers(t *testing.T) {
	errNoMemory := errors.New("no memory")
	limit := func(r *rank, buffers int) {
		require.NoError(t, r.Reserve(buffers))
		r.pool.alloc = func(int) (staging.Block, error) { return staging.Block{}, errNoMemory }
	}

	inGroup(t, "one for two sends", remotePair, func(_ *testing.T, g *group) {
		limit(g.ranks[0], 1)
		g.run([]*collective{g.prepare(broadcastOf(program.MaxSmall)), g.prepare(broadcastOf(program.MaxSmall))})
	})

	inGroup(t, "one for two peers", layout{0, 1, 2}, func(_ *testing.T, g *group) {
		limit(g.ranks[0], 1)
		g.run([]*collective{g.prepare(request{collective: schedule.Scatter, algorithm: "flat", count: 1})})
	})

	for self, name := range []string{"none to send", "none to receive"} {
		inGroup(t, name, remotePair, func(t *testing.T, g *group) {
			limit(g.ranks[self], 0)
			assert.ErrorIs(t, g.startRank(g.prepare(broadcastOf(1)), self).result(t), errNoMemory)
		})
	}
}

func TestOverlapNeedsConnections(t *testing.T) {
	inGroup(t, "uneven", layout{0, 0, 1, 2}, func(t *testing.T, g *group) {
		root := g.ranks[0]
		j := g.prepare(broadcastOf(1)).jobs[0]
		assert.Equal(t, []int{2, 3}, root.RemotePeers(j))
		assert.True(t, root.CanOverlap(j))

		root.conns[2] = nil
		assert.False(t, root.CanOverlap(j))
	})
}

func TestMalformedMessage(t *testing.T) {
	const count = 8
	messages := map[string]transport.Request{
		"empty":     {Tag: RecordsTag},
		"truncated": {Tag: RecordsTag, Len: job.FingerprintSize + count - 1},
		"too long":  {Tag: RecordsTag, Len: job.FingerprintSize + count + 1},
		"wrong tag": {Tag: FingerprintTag, Len: job.FingerprintSize + count},
	}
	for name, message := range messages {
		inGroup(t, name, remotePair, func(t *testing.T, g *group) {
			c := g.prepare(broadcastOf(count))
			block, err := g.ranks[0].allocate(BufferSize)
			require.NoError(t, err)
			copy(block.Bytes(), c.jobs[0].Fingerprint[:])

			message.Region = block.Region
			require.NoError(t, g.ranks[0].conns[1].PostSend(message))
			assert.ErrorIs(t, g.startRank(c, 1).result(t), transport.ErrProtocol)
		})
	}
}

func TestRemotePeerLost(t *testing.T) {
	for self, name := range []string{"sending", "receiving"} {
		inGroup(t, name, remotePair, func(t *testing.T, g *group) {
			running := g.startRank(g.prepare(broadcastOf(1)), self)
			g.ranks[1-self].tr.(interface{ Kill() }).Kill()
			assert.ErrorIs(t, running.result(t), transport.ErrPeerLost)
		})
	}
}
