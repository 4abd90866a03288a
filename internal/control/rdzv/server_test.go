package rdzv

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// assertClosedSilently waits until the server closes conn, and checks that it has sent nothing.
func assertClosedSilently(t *testing.T, conn net.Conn, what string) {
	t.Helper()
	answer, _ := io.ReadAll(conn) // a reset is as good as a close
	assert.Empty(t, string(answer), "the server answered %s", what)
}

func TestForeignProtocolsAreRejected(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{Token: []byte(rightToken)})
	for name, text := range map[string]string{
		"http":   "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
		"tls":    "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
		"random": "\x8f\x1e\xd0\x42\x99\x00\x17",
	} {
		conn := dialRaw(t, s)
		conn.Write([]byte(text))
		assertClosedSilently(t, conn, name)
		lines.next(t, "refused", conn.LocalAddr().String(), "does not speak this protocol")
	}

	dialTest(t, s.Addr(), rightToken) // the server still works
}

func TestHandshakeTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lines := newLogLines()
		n := newNetwork(t)
		n.serve(ServerConfig{Log: lines.logger()})
		conn, err := n.connect(t.Context())
		require.NoError(t, err)
		defer conn.Close()

		start := time.Now()
		assertClosedSilently(t, conn, "an idle connection")
		assert.Equal(t, handshakeTimeout, time.Since(start))
		lines.next(t, "refused", conn.LocalAddr().String(), "timeout")
	})
}

func TestHandshakeTimeoutOnTCP(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{handshakeTimeout: 10 * time.Millisecond})
	conn := dialRaw(t, s)
	assertClosedSilently(t, conn, "an idle connection")
	lines.next(t, "refused", conn.LocalAddr().String(), "timeout")
}

func TestAbandonedHandshakesAndProbesAreNotLogged(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{Insecure: true})

	// Hang up before and after authentication, and wait until the server has done the same.
	for _, authenticate := range []bool{false, true} {
		conn := dialRaw(t, s)
		if authenticate {
			_, err := auth.Client(conn, auth.Config{Protocol: protocol})
			require.NoError(t, err)
		}
		require.NoError(t, conn.(*net.TCPConn).CloseWrite())
		_, err := io.ReadAll(conn)
		require.NoError(t, err)
	}

	prober := storeDialer{probe: true}
	probe := prober.try(t.Context(), endpoint{addr: s.Addr()})
	assert.Equal(t, s.hello.Server, probe.server.Server)

	require.NoError(t, s.Close()) // waits for the goroutines that could log
	assert.Empty(t, lines)
}

// A deadline may end the dial while it still waits for another store to take over the address.
func TestWrongTokenUntilDeadline(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{Token: []byte(rightToken)})
	_, rejection := Dial(t.Context(), s.Addr(), ClientConfig{Token: []byte("wrong-token-for-tests"), conflictTimeout: noConflictWait})

	rounds := dialRounds{dialer: &storeDialer{name: s.Addr()}}
	rounds.history.endpoints = []endpoint{{addr: s.Addr()}}
	rounds.history.lastErr = map[string]error{s.Addr(): rejection}
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()

	err := rounds.timeoutError(expired)
	assert.ErrorIs(t, err, ErrDenied)
	assert.ErrorContains(t, err, "cannot use the store at "+s.Addr())
}

func TestWrongToken(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{Token: []byte(rightToken)})
	for _, token := range []string{"wrong-token-for-tests", ""} {
		_, err := Dial(t.Context(), s.Addr(), ClientConfig{Token: []byte(token), conflictTimeout: noConflictWait})
		assert.ErrorIs(t, err, auth.ErrToken, "token %q", token)
		assert.ErrorIs(t, err, ErrDenied, "token %q", token)
		assert.ErrorContains(t, err, s.Addr(), "token %q", token)
		lines.next(t, "refused", "different job token")
	}
}

// Both sides must report both versions.
func TestVersionMismatch(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{})
	conn := dialRaw(t, s)

	_, err := auth.Client(conn, auth.Config{Protocol: "ringo store v0"})
	assert.ErrorContains(t, err, "v0")
	assert.ErrorContains(t, err, protocol)
	lines.next(t, "refused", "v0", protocol)
}

// A client must be able to connect while idle connections saturate the handshake limit.
func TestIdleHandshakesAreEvicted(t *testing.T) {
	const limit = 4
	s, lines := serveTest(t, ServerConfig{maxHandshakes: limit, handshakeTimeout: time.Hour})
	var idle []net.Conn // not yet evicted, oldest first
	for range limit {
		idle = append(idle, dialRaw(t, s))
	}

	for i := range 20 {
		// Another idle connection evicts the oldest.
		idle = append(idle, dialRaw(t, s))
		oldest := idle[0]
		idle = idle[1:]
		assertClosedSilently(t, oldest, "an evicted connection")
		lines.next(t, "refused", oldest.LocalAddr().String(), "too many pending handshakes")

		if i%5 != 0 {
			continue
		}

		// So does a real client. It frees its place after the handshake, so fill that again.
		c := dialTest(t, s.Addr(), "")
		_, err := c.Txn(t.Context(), nil, Put("key", nil, 0))
		require.NoError(t, err)
		lines.next(t, "refused", "too many pending handshakes")
		idle = append(idle[1:], dialRaw(t, s))
	}
}

func TestTooManyClientsAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lines := newLogLines()
		n := newNetwork(t)
		n.serve(ServerConfig{MaxClients: 1, Log: lines.logger()})
		first := n.dial()
		put(t, first, "key")

		// Dial retries until its deadline, and then reports the last refusal.
		ctx, cancel := context.WithTimeout(t.Context(), 2*defaultConflictTimeout)
		defer cancel()
		_, err := n.dialContext(ctx)
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorContains(t, err, "client limit of 1 reached")
		lines.next(t, "refused", "client limit of 1 reached")

		first.Close()
		synctest.Wait()
		assert.Zero(t, n.server.Stats().Clients)
		put(t, n.dial(), "key")
	})
}

// On a real socket, the reason for a refusal could be lost in the reset that follows it.
func TestTooManyClientsOnTCP(t *testing.T) {
	testenv.NeedTimed(t)
	s, _ := serveTest(t, ServerConfig{MaxClients: 1})
	put(t, dialTest(t, s.Addr(), ""), "key")

	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := Dial(ctx, s.Addr(), ClientConfig{})
	assert.ErrorContains(t, err, "client limit of 1 reached")
}

func TestBadFramesDropTheClient(t *testing.T) {
	for name, frames := range map[string][]frame{
		"oversized":   {{op: opPut, value: make([]byte, MaxValue+1)}},
		"unknown op":  {{op: opEnd}},
		"empty key":   {{op: opPut}, {op: opCommit}},
		"response op": {{op: opOK}},
		"endless txn": slices.Repeat([]frame{{op: opCond}}, MaxTxnOps+1),
		"reused ID":   {{id: 1000, op: opWatch}, {id: 1000, op: opWatch}}, // one that Get does not use
	} {
		s, lines := serveTest(t, ServerConfig{})
		c := dialTest(t, s.Addr(), "")
		c.conn.send(frames...) // bypasses the client's checks

		_, err := c.Get(t.Context(), "key")
		assert.ErrorIs(t, err, ErrLost, name)
		assert.ErrorContains(t, err, "dropped this client", name)
		lines.next(t, "dropped a client", "malformed frame")
	}
}

// One watch too many must fail alone.
func TestWatchLimit(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	c := dialTest(t, s.Addr(), "")
	for range maxWatches {
		c.conn.open(frame{op: opWatch, key: "other"})
	}

	assert.ErrorIs(t, awaitKeys(t.Context(), c, "key", 0), ErrTooLarge)
	put(t, c, "key")
}

func TestEndedWatchesAreReleased(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	c := dialTest(t, s.Addr(), "")
	for range maxWatches + 1 { // exceeds the limit if the server keeps counting ended watches
		require.NoError(t, awaitKeys(t.Context(), c, "key", 0))
	}

	eventually(t, func() bool {
		s.table.mu.Lock()
		defer s.table.mu.Unlock()
		return len(s.table.feeds) == 0
	})
}

// BenchmarkFanOut measures a barrier in which each of 1,024 clients watches the keys of all.
func BenchmarkFanOut(b *testing.B) {
	const clients = 1024
	for b.Loop() {
		s, err := Serve(b.Context(), "127.0.0.1:0", ServerConfig{})
		require.NoError(b, err)

		var all sync.WaitGroup
		for i := range clients {
			all.Go(func() {
				c, err := Dial(b.Context(), s.Addr(), ClientConfig{})
				if !assert.NoError(b, err) {
					return
				}
				defer c.Close()

				put(b, c, strconv.Itoa(i))
				assert.NoError(b, awaitKeys(b.Context(), c, "", clients))
			})
		}
		all.Wait()
		s.Close()
	}
}

func TestStoreHasALimit(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	const free = 10
	s.table.size = MaxStored - free
	c := dialTest(t, s.Addr(), "")

	const fits = free - len("key")
	_, err := c.Txn(t.Context(), nil, Put("key", make([]byte, fits+1), 0))
	assert.ErrorIs(t, err, ErrTooLarge)
	_, err = c.Txn(t.Context(), nil, Put("key", make([]byte, fits), 0))
	assert.NoError(t, err)
}

func TestPortTaken(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	_, err := Serve(t.Context(), s.Addr(), ServerConfig{})
	assert.ErrorContains(t, err, s.Addr())
	assert.ErrorContains(t, err, "RINGO_STORE")
}

func TestServerClosesGracefully(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{handshakeTimeout: 2 * testenv.HangTimeout})
	watching := dialTest(t, s.Addr(), "")
	idle := dialTest(t, s.Addr(), "")
	lease := hold(t, idle, time.Hour)

	watchErr := make(chan error, 1)
	go func() { watchErr <- awaitKeys(t.Context(), watching, "never", 1) }()
	watching.List(t.Context(), "") // gives the watch time to start
	dialRaw(t, s)                  // a pending handshake must not delay Close

	start := time.Now()
	s.Close()
	s.Close() // is idempotent
	assert.LessOrEqual(t, time.Since(start), testenv.TimeLimit(5*time.Second), "duration of Close")

	assert.ErrorIs(t, <-watchErr, ErrLost)
	<-lease.Expired
	_, err := idle.Txn(t.Context(), nil, Put("key", nil, 0))
	assert.ErrorIs(t, err, ErrLost)
	assert.Equal(t, 1, s.Stats().Keys, "a shutdown must not look like the failure of a client")
}

// exhaustedListener simulates running out of file descriptors.
type exhaustedListener struct{ net.Listener }

func (exhaustedListener) Accept() (net.Conn, error) { return nil, syscall.EMFILE }

// A process that cannot connect to its own server must report the accept error.
func TestAcceptErrorIsReported(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	lines := newLogLines()
	s := ServeListener(exhaustedListener{l}, ServerConfig{Log: lines.logger()})
	lines.next(t, "cannot accept")

	err = s.fail(errors.New("no store here"))
	require.ErrorIs(t, err, syscall.EMFILE)
	require.ErrorContains(t, err, "no store here")
}
