//go:build unix

package tcp

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// logBuffer collects log lines and lets a test wait for one.
type logBuffer struct {
	mu      sync.Mutex
	text    bytes.Buffer
	written chan struct{}
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text.Write(b)
	select {
	case l.written <- struct{}{}:
	default:
	}
	return len(b), nil
}

func (l *logBuffer) waitFor(t *testing.T, word string) {
	t.Helper()
	for {
		l.mu.Lock()
		have := l.text.String()
		l.mu.Unlock()
		if strings.Contains(have, word) {
			return
		}
		select {
		case <-l.written:
		case <-t.Context().Done():
			t.Fatalf("no log line with %q in %q", word, have)
		}
	}
}

// startListener listens as rank 1 of 2 in job 7. It returns the listener, its TCP address and its
// log.
func startListener(t *testing.T) (transport.Listener, string, *logBuffer) {
	t.Helper()
	log := &logBuffer{written: make(chan struct{}, 1)}
	tr, err := New(Config{Listen: "127.0.0.1"}).Open(t.Context(), transport.Identity{
		Job:       7,
		Token:     []byte("token"),
		Rank:      1,
		WorldSize: 2,
		Logger:    slog.New(slog.NewTextHandler(log, nil)),
	})
	require.NoError(t, err)
	l, err := tr.Listen(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { tr.Close() })
	e, err := parseEndpoint(l.Addr())
	require.NoError(t, err)
	return l, e.addrs[0], log
}

// TestBadHandshakesAreRejected checks that each rejection is logged with its reason and that a
// legitimate rank can still connect afterward.
func TestBadHandshakesAreRejected(t *testing.T) {
	hello := func(h wire.Hello) []byte {
		var b [wire.HelloSize]byte
		h.Put(b[:])
		return b[:]
	}
	valid := wire.Hello{Job: 7, WorldSize: 2, From: 0, To: 1}
	for _, c := range []struct {
		name, token, log string
		input            []byte
	}{
		{"wrong world size", "token", "world size mismatch", hello(wire.Hello{Job: 7, WorldSize: 3, From: 0, To: 1})},
		{"older version", "token", "protocol version",
			append(hello(valid)[:4:4], append([]byte{0, 0, 0, 0}, hello(valid)[8:]...)...)},
		{"junk after the token", "token", "magic", bytes.Repeat([]byte("x"), wire.HelloSize)},
		{"wrong token", "other", "token", nil},
		{"port scanner", "", "reason", []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n")},
	} {
		t.Run(c.name, func(t *testing.T) {
			leak.Check(t)
			l, addr, log := startListener(t)
			nc, err := net.Dial("tcp", addr)
			require.NoError(t, err)
			defer nc.Close()
			if c.token != "" {
				secured, err := auth.Client(nc, auth.Config{Protocol: authPurpose, Token: []byte(c.token)})
				require.Equal(t, c.token == "token", err == nil, "authenticate: %v", err)
				nc = cmp.Or(secured, nc)
			}
			nc.Write(c.input)
			io.Copy(io.Discard, nc) // until the listener closes the connection
			log.waitFor(t, "connection refused")
			log.waitFor(t, c.log)
			requireRankConnects(t, l)
		})
	}
}

// requireRankConnects connects rank 0 of the job to l.
func requireRankConnects(t *testing.T, l transport.Listener) {
	t.Helper()
	tr, err := New(Config{}).Open(t.Context(), transport.Identity{Job: 7, Token: []byte("token"), Rank: 0, WorldSize: 2})
	require.NoError(t, err)
	defer tr.Close()
	dialed := make(chan error, 1)
	go func() {
		_, err := tr.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1})
		dialed <- err
	}()
	_, err = l.Accept(t.Context())
	require.NoError(t, err)
	require.NoError(t, <-dialed)
}

func TestDialWithWrongToken(t *testing.T) {
	leak.Check(t)
	l, _, _ := startListener(t)
	tr, err := New(Config{}).Open(t.Context(), transport.Identity{Job: 7, Token: []byte("other"), Rank: 0, WorldSize: 2})
	require.NoError(t, err)
	defer tr.Close()
	_, err = tr.Dial(t.Context(), l.Addr(), transport.Peer{Rank: 1})
	require.ErrorIs(t, err, auth.ErrToken)
}

func TestPortRangeExhausted(t *testing.T) {
	leak.Check(t)
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer taken.Close()
	port := taken.Addr().(*net.TCPAddr).Port
	tr, err := New(Config{Listen: "127.0.0.1", Ports: PortRange{port, port}}).Open(t.Context(), transport.Identity{WorldSize: 1})
	require.NoError(t, err)
	defer tr.Close()
	_, err = tr.Listen(t.Context())
	if err == nil || !strings.Contains(err.Error(), strconv.Itoa(port)) || !strings.Contains(err.Error(), "widen the port range") {
		t.Fatalf("got %v, want an error with the port and the fix", err)
	}
}

func TestOtherHostsLoopbackIsNotDialed(t *testing.T) {
	leak.Check(t)
	tr, err := New(Config{}).Open(t.Context(), transport.Identity{WorldSize: 2})
	require.NoError(t, err)
	defer tr.Close()
	remote := endpoint{host: "elsewhere", addrs: []string{"127.0.0.1:1"}}
	_, err = tr.Dial(context.Background(), remote.String(), transport.Peer{Rank: 1})
	require.ErrorContains(t, err, "loopback only")
}

func TestPeerDiesDuringHandshake(t *testing.T) {
	for name, serve := range map[string]func(net.Conn){
		"before accepting":      nil,
		"before authenticating": func(net.Conn) {},
		"after authenticating":  func(nc net.Conn) { _, _ = auth.Server(nc, nc, auth.Config{Protocol: authPurpose}) },
		"before the status": func(nc net.Conn) {
			_, _ = auth.Server(nc, nc, auth.Config{Protocol: authPurpose})
			nc.Write(make([]byte, 8))
			nc.Read(make([]byte, wire.HelloSize))
		},
	} {
		t.Run(name, func(t *testing.T) {
			leak.Check(t)
			l, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer l.Close()
			if serve == nil {
				l.Close()
			}
			go func() {
				if nc, err := l.Accept(); err == nil {
					serve(nc)
					nc.Close()
				}
			}()
			tr := newTransport(Config{}, transport.Identity{WorldSize: 2})
			defer tr.Close()
			peer := endpoint{host: stream.HostID(), addrs: []string{l.Addr().String()}}
			_, err = tr.Dial(t.Context(), peer.String(), transport.Peer{Rank: 1})
			require.ErrorIs(t, err, transport.ErrPeerLost)
		})
	}
}

func TestAddressFallbackIsLogged(t *testing.T) {
	leak.Check(t)
	_, addr, _ := startListener(t)
	var log bytes.Buffer
	tr := newTransport(Config{}, transport.Identity{Token: []byte("token"), Logger: slog.New(slog.NewTextHandler(&log, nil))})
	defer tr.Close()
	nc, err := tr.dialParallel(t.Context(), []string{"127.0.0.1:1", addr}, 0)
	require.NoError(t, err)
	nc.Close()
	require.Regexp(t, `INFO.*falling back.*cause="127.0.0.1:1: `, log.String())
}
