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

// FuzzReceiver feeds a connection arbitrary bytes in pieces of arbitrary size. Each receive must
// complete at most once and stay within its buffer, and delivered payloads must appear in the input
// in the same order.
func FuzzReceiver(f *testing.F) {
	frame := func(n int) []byte {
		b := make([]byte, wire.FrameSize+n)
		wire.Frame{Kind: wire.Data, Job: 7, Seq: 1, Len: n}.Put(b)
		for i := range n {
			b[wire.FrameSize+i] = byte(i + 1)
		}
		return b
	}
	f.Add(append(frame(10), frame(100)...), uint16(32), uint16(10))
	f.Add(append(frame(3), frame(0)...), uint16(7), uint16(64))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n                         "), uint16(5), uint16(64))
	f.Fuzz(func(t *testing.T, stream []byte, piece, length uint16) {
		if len(stream) > 60000 {
			return
		}
		tr, c, peerFD := socketPair(t)
		defer unix.Close(peerFD)
		defer tr.Close()
		const slots = 4
		n := int(length)
		buf := bytes.Repeat([]byte{0xee}, slots*(n+1))
		region, err := tr.Register(mem.Bytes(buf))
		require.NoError(t, err)
		for i := range slots {
			require.NoError(t, c.PostRecv(transport.Request{Region: region, Off: i * (n + 1), Len: n, ID: uint64(i)}))
		}
		var done [slots + 1]transport.Completion
		got := 0
		for rest := stream; ; {
			k, err := tr.Poll(done[got:])
			require.NoError(t, err)
			got += k
			if len(rest) == 0 {
				break
			}
			k, err = unix.Write(peerFD, rest[:min(len(rest), int(piece)+1)])
			if err != nil {
				break // the receiver closed the connection
			}
			rest = rest[k:]
		}
		if got > slots {
			t.Fatalf("got %d completions for %d receives", got, slots)
		}
		for i, d := range done[:got] {
			require.Equal(t, uint64(i), d.ID, "completion %d", i)
			if d.Err != nil {
				break
			}
			payload := buf[i*(n+1):][:d.N]
			at := bytes.Index(stream, payload)
			if at < 0 {
				t.Fatalf("receive %d got %x, which was never sent", i, payload)
			}
			stream = stream[at+len(payload):]
		}
		for i := range slots {
			if buf[i*(n+1)+n] != 0xee {
				t.Fatalf("receive %d wrote past its end", i)
			}
		}
	})
}

// socketPair returns a transport, a connection and the raw descriptor of the peer's end.
func socketPair(t *testing.T) (*Transport, *conn, int) {
	t.Helper()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	require.NoError(t, err)
	tr := Open(Config{Name: "test"}, transport.Identity{Job: 7, WorldSize: 2})
	c := &conn{t: tr, fd: fds[0], peer: transport.Peer{Rank: 1}}
	tr.addConn(c)
	return tr, c, fds[1]
}
