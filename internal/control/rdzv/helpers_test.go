package rdzv

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const (
	rightToken = "right-token-for-tests"
	// noConflictWait is a conflictTimeout with which an occupied address is an error almost at once.
	noConflictWait = time.Nanosecond
)

// waitLimit bounds the waits for events that should be immediate.
var waitLimit = testenv.TimeLimit(10 * time.Second)

// serveTest starts a server and captures its log.
func serveTest(t *testing.T, config ServerConfig) (*Server, logLines) {
	t.Helper()
	lines := newLogLines()
	config.Log = lines.logger()
	config.logInterval = time.Nanosecond // log every rejection

	s, err := Serve(t.Context(), "127.0.0.1:0", config)
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s, lines
}

// dialTest connects a client, which the test's cleanup closes.
func dialTest(t *testing.T, addr, token string) *client {
	t.Helper()
	s, err := Dial(t.Context(), addr, ClientConfig{Token: []byte(token), conflictTimeout: noConflictWait})
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s.(*client)
}

// dialRaw connects to s without performing the handshake.
func dialRaw(t *testing.T, s *Server) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", s.Addr())
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// freeAddr returns a loopback address at which nothing listens, and reserves it until the test ends.
func freeAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()

	// While a connection uses the port, a listener can ask for it, but the kernel assigns it to no other socket.
	dialed, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { dialed.Close() })
	accepted, err := l.Accept()
	require.NoError(t, err)
	t.Cleanup(func() { accepted.Close() })

	return l.Addr().String()
}

// put writes a permanent key. Any goroutine may call it.
func put(t testing.TB, s Store, key string) {
	t.Helper()
	_, err := s.Txn(t.Context(), nil, Put(key, nil, 0))
	assert.NoError(t, err)
}

// hold creates the key "held" under a new lease.
func hold(t *testing.T, s Store, ttl time.Duration) Lease {
	t.Helper()
	lease, err := s.Grant(t.Context(), ttl)
	require.NoError(t, err)
	_, err = s.Txn(t.Context(), nil, Put("held", nil, lease.ID))
	require.NoError(t, err)
	return lease
}

// held reports whether the key "held" exists.
func held(t *testing.T, s Store) bool {
	t.Helper()
	kv, err := s.Get(t.Context(), "held")
	require.NoError(t, err)
	return kv.Revision != 0
}

// awaitKeys waits until prefix has n keys, none of which may be overwritten.
func awaitKeys(ctx context.Context, s Store, prefix string, n int) error {
	keys := 0
	for u, err := range s.Watch(ctx, prefix) {
		if err != nil {
			return err
		}
		keys += len(u.Put) - len(u.Deleted)
		if keys == n {
			return nil
		}
	}
	panic("watch ended without an error")
}

func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, waitLimit, time.Millisecond)
}

// logLines is a log destination from which tests receive lines.
type logLines chan string

func newLogLines() logLines { return make(logLines, 1000) }

func (l logLines) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

func (l logLines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

// next waits for a line and checks that it contains all words.
func (l logLines) next(t *testing.T, words ...string) {
	t.Helper()
	select {
	case line := <-l:
		for _, word := range words {
			assert.Contains(t, line, word)
		}
	case <-time.After(waitLimit):
		t.Fatalf("no log line with %q", words)
	}
}
