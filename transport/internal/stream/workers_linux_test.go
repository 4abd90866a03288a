package stream

import (
	"bytes"
	"fmt"
	"net"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// BenchmarkSender measures a sender that has a connection for each of its GOMAXPROCS CPUs, which -cpu sets.
// The kernel discards the data at the other end, so the receiver needs no CPUs.
func BenchmarkSender(b *testing.B) {
	for _, encrypted := range []bool{false, true} {
		b.Run(fmt.Sprint("TLS=", encrypted), func(b *testing.B) { benchmarkSender(b, encrypted) })
	}
}

func benchmarkSender(b *testing.B, encrypted bool) {
	const size, messages, depth = 256 << 10, 256, 4 // as in a collective of 64 MiB

	numConns := runtime.GOMAXPROCS(0)
	tr := Open(Config{Name: "test"}, transport.Identity{WorldSize: 2})
	defer tr.Close()
	tr.SetWorkers(numConns - 1)

	conns := make([]*conn, numConns)
	sinks := make([]int, numConns)
	for index := range numConns {
		conns[index], sinks[index] = dialSink(b, tr, index, encrypted)
	}
	region, err := tr.Register(mem.Bytes(bytes.Repeat([]byte{1}, size*messages)))
	require.NoError(b, err)

	done := make([]transport.Completion, depth*numConns)
	discarded := make([]byte, 8<<20) // only its length matters
	b.SetBytes(size * messages)
	b.ResetTimer()
	for range b.N { // with b.Loop, the first measurement would precede the effect of -cpu
		for posted, completed := 0, 0; completed < messages; {
			for ; posted < min(messages, completed+depth*numConns); posted++ {
				require.NoError(b, conns[posted%numConns].PostSend(transport.Request{Region: region, Off: posted * size, Len: size}))
			}

			n, _ := tr.Poll(done)
			for _, c := range done[:n] {
				require.NoError(b, c.Err)
			}
			completed += n

			for _, sink := range sinks {
				_, _ = plain(unix.SYS_RECVFROM, sink, discarded, unix.MSG_TRUNC|unix.MSG_DONTWAIT) // it may be empty
			}
			if n == 0 {
				require.NoError(b, tr.Wait(b.Context()))
			}
		}
	}
}

// dialSink adds a TCP connection to tr, and returns it with the descriptor of its other end.
func dialSink(b *testing.B, tr *Transport, index int, encrypted bool) (*conn, int) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	require.NoError(b, err)
	defer near.Close()
	far, err := l.Accept()
	require.NoError(b, err)
	defer far.Close()

	secured := near
	if encrypted {
		config := auth.Config{Protocol: "test", Token: []byte("token")}
		served := make(chan error)
		go func() {
			_, err := auth.Server(far, far, config)
			served <- err
		}()
		secured, err = auth.Client(near, config)
		require.NoError(b, err)
		require.NoError(b, <-served)
	}

	c, err := newConn(tr, secured, transport.Peer{Rank: 1, Index: index}, true)
	require.NoError(b, err)
	require.NoError(b, tr.addConn(c))
	_ = unix.SetsockoptString(c.first.fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno") // as package tcp does within a host

	sink, err := dupFD(far)
	require.NoError(b, err)
	b.Cleanup(func() { unix.Close(sink) })
	return c, sink
}
