//go:build unix

package tcp

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

func config(cfg Config) transporttest.Config { return transporttest.ForDriver(New(cfg)) }

func TestConformance(t *testing.T) { transporttest.Run(t, config(Config{Listen: "127.0.0.1"})) }

func TestConformanceIPv6(t *testing.T) {
	testenv.Long(t)
	l, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		testenv.Missing(t, "ipv6", err)
	}
	l.Close()

	transporttest.Run(t, config(Config{Listen: "::1"}))
}

func BenchmarkTransport(b *testing.B) { transporttest.Bench(b, config(Config{Listen: "127.0.0.1"})) }

// connect opens one connection from a, which is rank 0, to b, which is rank 1, and returns both ends.
func connect(t *testing.T, a, b transport.Transport) (client, server transport.Conn) {
	t.Helper()
	l, err := b.Listen(t.Context())
	require.NoError(t, err)

	accepted := make(chan transport.Conn, 1)
	go func() {
		c, _ := l.Accept(t.Context()) // Dial fails if this does
		accepted <- c
	}()
	client, err = a.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1})
	require.NoError(t, err)
	return client, <-accepted
}

// send posts a send of n bytes.
func send(t *testing.T, tr transport.Transport, c transport.Conn, n int) {
	t.Helper()
	r, err := tr.Register(mem.Bytes(make([]byte, n)))
	require.NoError(t, err)
	require.NoError(t, c.PostSend(transport.Request{Region: r, Len: n}))
}

// nextCompletion waits for one completion.
func nextCompletion(t *testing.T, tr transport.Transport) transport.Completion {
	t.Helper()
	var done [1]transport.Completion
	for {
		n, err := tr.Poll(done[:])
		if n == 1 || err != nil {
			return done[0]
		}
		require.NoError(t, tr.Wait(t.Context()))
	}
}
