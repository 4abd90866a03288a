//go:build linux && cgo

package verbs

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// idleControl is a control connection on which nothing happens.
type idleControl struct{ stubConn }

func (idleControl) Peer() transport.Peer { return transport.Peer{} }

// TestFullQueuesInAnyOrder fills all queues of a connection in random order, which takes more WRs than
// the QP holds. The numbers of the WRs wrap around meanwhile.
func TestFullQueuesInAnyOrder(t *testing.T) {
	rnd := testenv.Rand(t)
	synctest.Test(t, func(t *testing.T) {
		const delay = time.Microsecond
		model := NewModel(1e12, delay)
		var ranks [2]transport.Transport
		var bufs [2][2 * queueDepth]byte // one byte for each send, and then for each receive
		for rank := range ranks {
			tr, err := model.Open(t.Context(), transport.Identity{Rank: rank, WorldSize: 2})
			require.NoError(t, err)
			defer tr.Close()
			ranks[rank] = tr

			end, err := tr.(*modelTransport).connect(idleControl{}, modelConnID{}, rank)
			require.NoError(t, err)
			c := end.(modelConn).qp.c
			c.issued -= queueDepth
			c.retired = c.issued

			region, err := tr.Register(mem.Bytes(bufs[rank][:]))
			require.NoError(t, err)
			for _, i := range rnd.Perm(2 * queueDepth) {
				seq := uint32(i % queueDepth)
				post := end.PostRecv
				if i < queueDepth {
					post = end.PostSend
					bufs[rank][i] = byte(seq)
				}
				require.NoError(t, post(transport.Request{Region: region, Off: i, Len: 1, Seq: seq, Ahead: true, ID: uint64(seq)}))
			}
		}

		completed := 0
		var done [2 * queueDepth]transport.Completion
		for range 20 {
			<-time.After(delay)
			for _, tr := range ranks {
				n, _ := tr.Poll(done[:])
				for _, c := range done[:n] {
					require.NoError(t, c.Err)
					require.EqualValues(t, c.ID, c.Seq)
				}
				completed += n
			}
		}
		require.Equal(t, 4*queueDepth, completed)
		for _, buf := range bufs {
			require.Equal(t, buf[:queueDepth], buf[queueDepth:])
		}
	})
}
