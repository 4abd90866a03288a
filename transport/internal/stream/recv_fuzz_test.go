//go:build linux

package stream

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

const fuzzJob = 7

// FuzzReceiver feeds a connection arbitrary bytes in pieces of arbitrary size. Each receive must
// complete at most once and stay within its buffer, and delivered payloads must appear in the input
// in the same order.
func FuzzReceiver(f *testing.F) {
	f.Add(append(dataFrame(10), dataFrame(100)...), uint16(32), uint16(10))
	f.Add(append(dataFrame(3), dataFrame(0)...), uint16(7), uint16(64))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n                         "), uint16(5), uint16(64))

	f.Fuzz(func(t *testing.T, stream []byte, piece, length uint16) {
		if len(stream) > 60000 {
			return
		}
		tr, c, peerFD := socketPair(t)
		c.countUnexpected(maxUnexpected - 1<<16) // keeps the allocations small
		defer unix.Close(peerFD)
		defer tr.Close()

		// Each receive has n bytes of buf, followed by a guard byte.
		const receives, guard = 4, 0xee
		n := int(length)
		stride := n + 1
		buf := bytes.Repeat([]byte{guard}, receives*stride)
		region, err := tr.Register(mem.Bytes(buf))
		require.NoError(t, err)
		for i := range receives {
			require.NoError(t, c.PostRecv(transport.Request{Region: region, Off: i * stride, Len: n, ID: uint64(i)}))
		}

		var done [receives + 1]transport.Completion // with room for one too many
		completed := feed(t, tr, peerFD, stream, int(piece)+1, done[:])
		if completed > receives {
			t.Fatalf("got %d completions for %d receives", completed, receives)
		}

		unmatched := stream
		for i, d := range done[:completed] {
			require.Equal(t, uint64(i), d.ID, "completion %d", i)
			if d.Err != nil {
				break
			}
			payload := buf[i*stride:][:d.N]
			at := bytes.Index(unmatched, payload)
			if at < 0 {
				t.Fatalf("receive %d got %x, which was never sent", i, payload)
			}
			unmatched = unmatched[at+len(payload):]
		}

		for i := range receives {
			if buf[i*stride+n] != guard {
				t.Fatalf("receive %d wrote past its end", i)
			}
		}
	})
}

// dataFrame returns a frame whose n bytes of payload count up from 1.
func dataFrame(n int) []byte {
	b := make([]byte, wire.FrameSize+n)
	wire.Frame{Kind: wire.Data, Job: fuzzJob, Seq: 1, Len: n}.Put(b)
	for i := range n {
		b[wire.FrameSize+i] = byte(i + 1)
	}
	return b
}

// feed writes stream to peerFD in pieces, and polls tr before and after each. It stores the completions
// in done and returns their number.
func feed(t *testing.T, tr *Transport, peerFD int, stream []byte, pieceSize int, done []transport.Completion) int {
	t.Helper()
	completed := 0
	for {
		n, err := tr.Poll(done[completed:])
		require.NoError(t, err)
		completed += n
		if len(stream) == 0 {
			return completed
		}

		written, err := unix.Write(peerFD, stream[:min(len(stream), pieceSize)])
		if err != nil {
			return completed // the receiver closed the connection
		}
		stream = stream[written:]
	}
}

// socketPair returns a transport, a connection and the raw descriptor of the peer's end.
func socketPair(t *testing.T) (*Transport, *conn, int) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	require.NoError(t, err)

	tr := Open(Config{Name: "test"}, transport.Identity{Job: fuzzJob, WorldSize: 2})
	c := connOn(&socket{t: tr, fd: fds[0]}, transport.Peer{Rank: 1})
	tr.addConn(c)
	return tr, c, fds[1]
}
