//go:build unix

package tcp

import (
	"bytes"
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
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/transport"
)

// logBuffer collects log lines and lets a test wait for one.
type logBuffer struct {
	mu      sync.Mutex
	text    bytes.Buffer
	written chan struct{} // capacity 1; signals that text has grown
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

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// waitFor returns once the log contains word.
func (l *logBuffer) waitFor(t *testing.T, word string) {
	t.Helper()
	for {
		have := l.String()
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
	return l, e.addrs()[0], log
}

// encodeHello returns the hello of rank 0 to the listener of startListener.
func encodeHello(worldSize uint32) []byte {
	b := make([]byte, wire.HelloSize)
	wire.Hello{Job: 7, WorldSize: worldSize, From: 0, To: 1}.Put(b)
	return b
}

// TestBadHandshakesAreRejected checks that each rejection is logged with its reason and that a
// legitimate rank can still connect afterward.
func TestBadHandshakesAreRejected(t *testing.T) {
	olderVersion := encodeHello(2)
	clear(olderVersion[4:8]) // the version field

	for _, c := range []struct {
		name    string
		token   string // "" skips authentication
		input   []byte // sent after authentication
		wantLog string
	}{
		{name: "wrong world size", token: "token", input: encodeHello(3), wantLog: "world size mismatch"},
		{name: "older version", token: "token", input: olderVersion, wantLog: "protocol version"},
		{name: "junk after the token", token: "token", input: bytes.Repeat([]byte("x"), wire.HelloSize), wantLog: "magic"},
		{name: "wrong token", token: "other", wantLog: "token"},
		{name: "port scanner", input: []byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), wantLog: "reason"},
	} {
		t.Run(c.name, func(t *testing.T) {
			leak.Check(t)
			l, addr, log := startListener(t)
			nc, err := net.Dial("tcp", addr)
			require.NoError(t, err)
			defer nc.Close()

			if c.token != "" {
				secured, err := auth.Client(nc, auth.Config{Protocol: authPurpose, Token: []byte(c.token)})
				if c.token == "token" {
					require.NoError(t, err, "authenticate")
					nc = secured
				} else {
					require.Error(t, err, "authenticate with the wrong token")
				}
			}
			nc.Write(c.input)
			io.Copy(io.Discard, nc) // until the listener closes the connection

			log.waitFor(t, "connection refused")
			log.waitFor(t, c.wantLog)
			requireRankConnects(t, l)
		})
	}
}

// A client of the store also tries its port on loopback. On another host, a transport may have that port.
func TestClientOfStoreCausesNoWarning(t *testing.T) {
	leak.Check(t)
	l, addr, log := startListener(t)
	nc, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	defer nc.Close()

	_, err = auth.Client(nc, auth.Config{Protocol: "ringo store v1"})
	require.ErrorIs(t, err, auth.ErrOtherService)
	io.Copy(io.Discard, nc) // until the listener closes the connection

	requireRankConnects(t, l)
	require.Empty(t, log.String())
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

	cfg := Config{Listen: "127.0.0.1", Ports: PortRange{Min: port, Max: port}}
	tr, err := New(cfg).Open(t.Context(), transport.Identity{WorldSize: 1})
	require.NoError(t, err)
	defer tr.Close()

	_, err = tr.Listen(t.Context())
	require.ErrorContains(t, err, strconv.Itoa(port))
	require.ErrorContains(t, err, "widen the port range")
}

func TestOtherHostsLoopbackIsNotDialed(t *testing.T) {
	leak.Check(t)
	tr, err := New(Config{}).Open(t.Context(), transport.Identity{WorldSize: 2})
	require.NoError(t, err)
	defer tr.Close()

	remote := endpoint{host: "elsewhere", networks: [][]string{{"127.0.0.1:1"}}}
	_, err = tr.Dial(context.Background(), remote.String(), transport.Peer{Rank: 1})
	require.ErrorContains(t, err, "loopback only")
}

// TestPeerDiesDuringHandshake checks that Dial returns ErrPeerLost wherever the other side stops.
func TestPeerDiesDuringHandshake(t *testing.T) {
	authenticate := func(nc net.Conn) {
		_, _ = auth.Server(nc, nc, auth.Config{Protocol: authPurpose})
	}
	// Each function is the part of the handshake that the peer performs before it disconnects.
	for name, serve := range map[string]func(net.Conn){
		"before accepting":      nil,
		"before authenticating": func(net.Conn) {},
		"after authenticating":  authenticate,
		"before the status": func(nc net.Conn) {
			authenticate(nc)
			nc.Write(make([]byte, 8)) // the socket ID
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
			peer := endpoint{host: hostinfo.HostID(), networks: [][]string{{l.Addr().String()}}}
			_, err = tr.Dial(t.Context(), peer.String(), transport.Peer{Rank: 1})
			require.ErrorIs(t, err, transport.ErrPeerLost)
		})
	}
}

func TestAddressFallbackIsLogged(t *testing.T) {
	leak.Check(t)
	_, addr, _ := startListener(t)
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	tr := newTransport(Config{}, transport.Identity{Token: []byte("token"), Logger: logger})
	defer tr.Close()

	const refusing = "127.0.0.1:1"
	winner, err := tr.dialPreferred(t.Context(), target{addrs: []string{refusing, addr}})
	require.NoError(t, err)
	winner.nc.Close()
	require.Regexp(t, `INFO.*falling back.*cause="127.0.0.1:1: `, log.String())
}
