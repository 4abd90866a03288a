package stream

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// TestRecvBufferCanBeReused checks that a read beyond the end of a message leaves nothing in the user's
// buffer that later messages depend on. Each size of buffer selects another way to read.
func TestRecvBufferCanBeReused(t *testing.T) {
	frames := [][]byte{dataFrame(10), dataFrame(100), dataFrame(3)}

	for name, size := range map[string]int{
		"buffered":    maxBufferedRecv,
		"speculative": maxSpeculativeRead,
		"direct":      maxSpeculativeRead + 1,
	} {
		t.Run(name, func(t *testing.T) {
			tr, c, peerFD := socketPair(t)
			defer unix.Close(peerFD)
			defer tr.Close()

			buf := make([]byte, size)
			region, err := tr.Register(mem.Bytes(buf))
			require.NoError(t, err)
			_, err = unix.Write(peerFD, slices.Concat(frames...))
			require.NoError(t, err)

			for _, frame := range frames {
				clear(buf)
				require.NoError(t, c.PostRecv(transport.Request{Region: region, Len: size}))

				done := make([]transport.Completion, 1)
				_, err := tr.Poll(done)
				require.NoError(t, err)
				require.NoError(t, done[0].Err)
				require.Equal(t, frame[wire.FrameSize:], buf[:done[0].N])
			}
		})
	}
}
