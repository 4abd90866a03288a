package stream

import (
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestSendResumesAfterShortWrite checks that the stream continues with the next byte, wherever in a
// header or payload the previous write has ended.
func TestSendResumesAfterShortWrite(t *testing.T) {
	payloads := []int{10, 0, 3}
	var stream []byte
	for _, n := range payloads {
		stream = append(stream, dataFrame(n)...)
	}

	for written := range len(stream) {
		require.Equal(t, stream[written:], resumeSends(t, payloads, written), "after %d bytes", written)
	}
}

// resumeSends posts a dataFrame for each payload size, and acts as if the kernel had taken the first
// written bytes. It returns the bytes that the connection sends after those.
func resumeSends(t *testing.T, payloads []int, written int) []byte {
	tr, c, peerFD := socketPair(t)
	defer unix.Close(peerFD)
	defer tr.Close()

	for _, n := range payloads {
		region, err := tr.Register(mem.Bytes(dataFrame(n)))
		require.NoError(t, err)
		require.NoError(t, c.PostSend(transport.Request{Region: region, Off: wire.FrameSize, Len: n, Seq: 1}))
	}
	c.dispatchSends()
	c.first.tx.written = written
	c.first.advanceSends()

	completed := 0
	for range payloads {
		n, err := tr.Poll(make([]transport.Completion, len(payloads)))
		require.NoError(t, err)
		completed += n
	}
	require.Equal(t, len(payloads), completed, "completed sends")

	rest := make([]byte, 4096)
	n, err := unix.Read(peerFD, rest)
	require.NoError(t, err)
	return rest[:n]
}
