package rendezvous

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

// logLines is a log destination from which tests receive lines.
type logLines chan string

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
	case <-time.After(10 * time.Second):
		t.Fatalf("no log line with %q", words)
	}
}

func (l logLines) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// serveTest starts a server and captures its log.
func serveTest(t *testing.T, config ServerConfig) (*Server, logLines) {
	t.Helper()
	lines := make(logLines, 1000)
	config.Log = lines.logger()
	config.logInterval = time.Nanosecond
	s, err := Serve(t.Context(), "127.0.0.1:0", config)
	require.NoError(t, err)
	t.Cleanup(func() { s.Close() })
	return s, lines
}

func dialTest(t *testing.T, addr, token string) *client {
	t.Helper()
	s, err := Dial(t.Context(), addr, ClientConfig{Token: []byte(token), conflictTimeout: time.Nanosecond})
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

func TestForeignProtocolsAreRejected(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{Token: []byte("right-token-for-tests")})
	for name, text := range map[string]string{
		"http":   "GET / HTTP/1.1\r\nHost: x\r\n\r\n",
		"tls":    "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
		"random": "\x8f\x1e\xd0\x42\x99\x00\x17",
	} {
		conn := dialRaw(t, s)
		conn.Write([]byte(text))
		if answer, _ := io.ReadAll(conn); len(answer) > 0 {
			t.Errorf("%s: the server answered %q", name, answer)
		}
		lines.next(t, "refused", conn.LocalAddr().String(), "does not speak this protocol")
	}
	dialTest(t, s.Addr(), "right-token-for-tests")
}

func TestHandshakeTimeout(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{handshakeTimeout: 10 * time.Millisecond})
	conn := dialRaw(t, s)
	if answer, _ := io.ReadAll(conn); len(answer) > 0 {
		t.Errorf("the server answered %q", answer)
	}
	lines.next(t, "refused", conn.LocalAddr().String(), "timeout")
}

func TestAbandonedHandshakesAndProbesAreNotLogged(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{})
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
	assert.Equal(t, s.hello.Server, prober.try(t.Context(), endpoint{addr: s.Addr()}).server.Server)
	require.NoError(t, s.Close())
	assert.Empty(t, lines)
}

func TestWrongToken(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{Token: []byte("right-token-for-tests")})
	for _, token := range []string{"wrong-token-for-tests", ""} {
		_, err := Dial(t.Context(), s.Addr(), ClientConfig{Token: []byte(token), conflictTimeout: time.Nanosecond})
		if !errors.Is(err, auth.ErrToken) || !strings.Contains(err.Error(), s.Addr()) {
			t.Errorf("token %q: %v", token, err)
		}
		lines.next(t, "refused", "different job token")
	}
}

func TestVersionMismatch(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{})
	_, err := auth.Client(dialRaw(t, s), auth.Config{Protocol: "ringo store v0"})
	if err == nil || !strings.Contains(err.Error(), "v0") || !strings.Contains(err.Error(), protocol) {
		t.Errorf("got %v, want an error with both versions", err)
	}
	lines.next(t, "refused", "v0", protocol)
}

// A client must be able to connect while idle connections saturate the handshake limit.
func TestIdleHandshakesAreEvicted(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{maxHandshakes: 4, handshakeTimeout: time.Minute})
	var held []net.Conn
	for range 4 {
		held = append(held, dialRaw(t, s))
	}
	for i := range 20 {
		held = append(held, dialRaw(t, s))
		if answer, _ := io.ReadAll(held[i]); len(answer) > 0 { // the oldest is evicted
			t.Errorf("the server answered %q", answer)
		}
		lines.next(t, "refused", held[i].LocalAddr().String(), "too many pending handshakes")
		if i%5 == 0 {
			c := dialTest(t, s.Addr(), "")
			_, err := c.Txn(t.Context(), nil, Put("key", nil, 0))
			require.NoError(t, err)
			lines.next(t, "refused", "too many pending handshakes") // evicted by the client
			held = slices.Delete(held, i+1, i+2)
			held = append(held, dialRaw(t, s))
		}
	}
}

func TestBadFramesDropTheClient(t *testing.T) {
	var watches []frame
	for id := range uint32(maxWatches + 1) {
		watches = append(watches, frame{id: 1000 + id, op: opWatch})
	}
	for name, frames := range map[string][]frame{
		"oversized":    {{op: opPut, value: make([]byte, MaxValue+1)}},
		"unknown op":   {{op: opEnd}},
		"empty key":    {{op: opPut}, {op: opCommit}},
		"response op":  {{op: opOK}},
		"endless txn":  slices.Repeat([]frame{{op: opCond}}, MaxTxnOps+1),
		"many watches": watches,
	} {
		s, lines := serveTest(t, ServerConfig{})
		c := dialTest(t, s.Addr(), "")
		c.link.send(frames...)
		_, err := c.Get(t.Context(), "key")
		assert.ErrorIs(t, err, ErrLost, name)
		assert.ErrorContains(t, err, "dropped this client", name)
		lines.next(t, "dropped a client", "malformed frame")
	}
}

func TestEndedWatchesAreReleased(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	c := dialTest(t, s.Addr(), "")
	for range maxWatches + 1 {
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
				if c, err := Dial(b.Context(), s.Addr(), ClientConfig{}); assert.NoError(b, err) {
					defer c.Close()
					put(b, c, strconv.Itoa(i))
					assert.NoError(b, awaitKeys(b.Context(), c, "", clients))
				}
			})
		}
		all.Wait()
		s.Close()
	}
}

func TestStoreHasALimit(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	s.table.size = MaxStored - 10
	c := dialTest(t, s.Addr(), "")
	_, err := c.Txn(t.Context(), nil, Put("key", make([]byte, 8), 0))
	assert.ErrorIs(t, err, ErrTooLarge)
	_, err = c.Txn(t.Context(), nil, Put("key", make([]byte, 7), 0))
	assert.NoError(t, err)
}

func TestPortTaken(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	_, err := Serve(t.Context(), s.Addr(), ServerConfig{})
	if err == nil || !strings.Contains(err.Error(), s.Addr()) || !strings.Contains(err.Error(), "RINGO_STORE") {
		t.Errorf("got %v", err)
	}
}

func TestServerClosesGracefully(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	waits, idle := dialTest(t, s.Addr(), ""), dialTest(t, s.Addr(), "")
	lease := hold(t, idle, time.Hour)
	got := make(chan error, 1)
	go func() {
		got <- awaitKeys(t.Context(), waits, "never", 1)
	}()
	waits.List(t.Context(), "")
	dialRaw(t, s) // a pending handshake must not delay Close
	start := time.Now()
	s.Close()
	s.Close()
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("Close took %v", took)
	}
	assert.ErrorIs(t, <-got, ErrLost)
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
	lines := make(logLines, 1000)
	s := ServeListener(exhaustedListener{l}, ServerConfig{Log: lines.logger()})
	lines.next(t, "cannot accept")
	err = s.fail(errors.New("no store here"))
	require.ErrorIs(t, err, syscall.EMFILE)
	require.ErrorContains(t, err, "no store here")
}
