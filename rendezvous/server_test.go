package rendezvous

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/auth"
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
	s, lines := serveTest(t, ServerConfig{Token: []byte("t")})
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
	dialTest(t, s.Addr(), "t")
}

func TestHandshakeTimeout(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{HandshakeTimeout: 10 * time.Millisecond})
	conn := dialRaw(t, s)
	if answer, _ := io.ReadAll(conn); len(answer) > 0 {
		t.Errorf("the server answered %q", answer)
	}
	lines.next(t, "refused", conn.LocalAddr().String(), "timeout")
}

func TestWrongToken(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{Token: []byte("right")})
	for _, token := range []string{"wrong", ""} {
		_, err := Dial(t.Context(), s.Addr(), ClientConfig{Token: []byte(token), conflictTimeout: time.Nanosecond})
		if !errors.Is(err, auth.ErrToken) || !strings.Contains(err.Error(), s.Addr()) {
			t.Errorf("token %q: %v", token, err)
		}
		lines.next(t, "refused", "different job token")
	}
}

func TestVersionMismatch(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{})
	err := auth.Client(dialRaw(t, s), "ringo store v0", nil)
	if err == nil || !strings.Contains(err.Error(), "v0") || !strings.Contains(err.Error(), protocol) {
		t.Errorf("got %v, want an error with both versions", err)
	}
	lines.next(t, "refused", "v0", protocol)
}

// A client must be able to connect while idle connections saturate the handshake limit.
func TestIdleHandshakesAreEvicted(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{MaxHandshakes: 4, HandshakeTimeout: time.Minute})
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
			_, err := c.Put(t.Context(), "key", nil)
			require.NoError(t, err)
			lines.next(t, "refused", "too many pending handshakes") // evicted by the client
			held = slices.Delete(held, i+1, i+2)
			held = append(held, dialRaw(t, s))
		}
	}
}

func TestBadFramesDropTheClient(t *testing.T) {
	for name, text := range map[string]string{
		"oversized":   "\x00\x00\x00\x01\x01\x00\x00\x01\xff\xff\xff\xff",
		"unknown op":  "\x00\x00\x00\x01\x63\x00\x00\x00\x00\x00\x00\x00",
		"empty key":   "\x00\x00\x00\x01\x02\x00\x00\x00\x00\x00\x00\x00",
		"response op": "\x00\x00\x00\x01\x0f\x00\x00\x00\x00\x00\x00\x00",
	} {
		s, lines := serveTest(t, ServerConfig{})
		c := dialTest(t, s.Addr(), "")
		c.conn.Write([]byte(text))
		_, err := c.Get(t.Context(), "never")
		if !errors.Is(err, ErrLost) || !strings.Contains(err.Error(), "dropped this client") {
			t.Errorf("%s: got %v, want the client dropped", name, err)
		}
		lines.next(t, "lost a client", "malformed frame")
	}
}

func TestTooManyGetsDropTheClient(t *testing.T) {
	s, lines := serveTest(t, ServerConfig{})
	c := dialTest(t, s.Addr(), "")
	for id := range uint32(maxWaits + 1) {
		c.conn.Write(frameBytes(frame{id: 1000 + id, op: opGet, key: "never"}))
	}
	<-c.done
	assert.ErrorIs(t, c.err, ErrLost, "the client")
	lines.next(t, "lost a client", "at most 1024")
}

func TestCanceledGetsLeaveNoWatch(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	c := dialTest(t, s.Addr(), "")
	for range 10 {
		ctx, cancel := context.WithCancel(t.Context())
		got := make(chan error, 1)
		go func() {
			_, err := c.Get(ctx, "never")
			got <- err
		}()
		c.Put(t.Context(), "early", nil)
		cancel()
		<-got
	}
	c.Put(t.Context(), "early", nil) // ordered after the cancellations
	assert.Zero(t, s.table.waits("never"), "canceled calls are still registered")
}

func TestStoreHasALimit(t *testing.T) {
	s, _ := serveTest(t, ServerConfig{})
	s.table.size = MaxStored - 10
	c := dialTest(t, s.Addr(), "")
	_, err := c.Put(t.Context(), "key", make([]byte, 8))
	assert.ErrorIs(t, err, ErrTooLarge)
	_, err = c.Put(t.Context(), "key", make([]byte, 7))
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
	require.NoError(t, idle.OnDisconnect(t.Context(), "events", nil))
	got := make(chan error, 1)
	go func() {
		_, err := waits.Get(context.Background(), "never")
		got <- err
	}()
	waits.List(t.Context(), "")
	dialRaw(t, s) // a pending handshake must not delay Close
	start := time.Now()
	s.Close()
	s.Close()
	if took := time.Since(start); took > 5*time.Second {
		t.Errorf("Close took %v", took)
	}
	if err := <-got; !errors.Is(err, ErrClosed) || errors.Is(err, ErrLost) {
		t.Errorf("blocked Get returned %v, want ErrClosed", err)
	}
	_, err := idle.Put(t.Context(), "key", nil)
	assert.ErrorIs(t, err, ErrClosed, "Put")
	assert.Empty(t, s.table.entries, "a graceful close must not generate disconnect events")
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
