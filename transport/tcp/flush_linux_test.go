package tcp

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// exceedsReceiveBuffer is the size of a message that the sender's kernel takes on loopback, but that the
// receiver's does not acknowledge until it is read.
const exceedsReceiveBuffer = 1 << 20

// loopbackPair returns two connected transports.
func loopbackPair(t *testing.T) (trs [2]*tcpTransport, conns [2]transport.Conn) {
	leak.Check(t)
	return pairAt(t, "127.0.0.1")
}

// pairAt returns two transports that are connected through ip.
func pairAt(t *testing.T, ip string) (trs [2]*tcpTransport, conns [2]transport.Conn) {
	for rank, tr := range config(Config{Listen: ip}).Open(t, 2) {
		trs[rank] = tr.(*tcpTransport)
		t.Cleanup(func() { tr.Close() })
	}
	conns[0], conns[1] = connect(t, trs[0], trs[1])
	return trs, conns
}

// sendUnacknowledged completes a send that the peer's host cannot acknowledge yet.
func sendUnacknowledged(t *testing.T, tr *tcpTransport, c transport.Conn) {
	send(t, tr, c, exceedsReceiveBuffer)
	require.NoError(t, nextCompletion(t, tr).Err)
}

func TestFlushNamesLateReceiver(t *testing.T) {
	trs, conns := loopbackPair(t)
	sendUnacknowledged(t, trs[0], conns[0])

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := trs[0].Flush(ctx)

	require.ErrorIs(t, err, context.Canceled)
	var op *transport.OpError
	require.ErrorAs(t, err, &op)
	require.Equal(t, 1, op.Peer)
}

func TestFlushReportsUndeliveredData(t *testing.T) {
	for name, end := range map[string]func(*tcpTransport){
		"closed": func(tr *tcpTransport) { tr.Close() },
		"killed": func(tr *tcpTransport) { tr.Kill() },
	} {
		t.Run(name, func(t *testing.T) {
			trs, conns := loopbackPair(t)
			end(trs[1])
			send(t, trs[0], conns[0], 1)
			require.NoError(t, nextCompletion(t, trs[0]).Err)

			require.Error(t, trs[0].Flush(t.Context()))
			require.Error(t, trs[0].Flush(t.Context()), "second call")
		})
	}
}

func TestFlushOnBothEndsDoesNotDeadlock(t *testing.T) {
	trs, conns := loopbackPair(t)
	sendUnacknowledged(t, trs[0], conns[0])
	sendUnacknowledged(t, trs[1], conns[1])

	results := make(chan error, len(trs))
	for _, tr := range trs {
		go func() {
			err := tr.Flush(t.Context())
			tr.Close()
			results <- err
		}()
	}

	// The first to finish closes, possibly before the other's data has arrived.
	first, second := <-results, <-results
	require.True(t, first == nil || second == nil, "errors: %v; %v", first, second)
}

// TestFlushedDataOutlivesConnection checks that data is received although the connection has been reset
// since it arrived, and although the receiver writes first.
func TestFlushedDataOutlivesConnection(t *testing.T) {
	trs, conns := loopbackPair(t)
	const seq = 5
	require.NoError(t, conns[0].PostSend(transport.Request{Seq: seq}))
	require.NoError(t, nextCompletion(t, trs[0]).Err)
	require.NoError(t, trs[0].Flush(t.Context()))
	trs[0].Kill()

	send(t, trs[1], conns[1], 1) // causes the reset
	require.NoError(t, nextCompletion(t, trs[1]).Err)
	send(t, trs[1], conns[1], 1)
	require.NoError(t, conns[1].PostRecv(transport.Request{ID: 1}))

	received := nextCompletion(t, trs[1])
	if received.ID != 1 { // gVisor resets asynchronously, so the send may have succeeded
		received = nextCompletion(t, trs[1])
	}
	require.NoError(t, received.Err)
	require.EqualValues(t, seq, received.Seq)
}

func TestFlushToUnreachableHost(t *testing.T) {
	testenv.Long(t)
	if ranInPrivateNetwork(t) {
		return
	}

	leak.Check(t)
	p := connectAcrossNetns(t, shortPeerTimeout(time.Second))
	sendIntoPartition(t, p)

	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
	defer cancel()
	require.ErrorIs(t, p.tr.(transport.Flusher).Flush(ctx), transport.ErrPeerLost)
}
