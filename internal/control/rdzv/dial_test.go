package rdzv

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// failFast does not wait for an occupied address to become free.
var failFast = ClientConfig{conflictTimeout: noConflictWait}

// listenTest opens a listener for a fake server.
func listenTest(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	return l
}

// answerHandshake reads part of a client's preamble, writes answer and closes conn.
func answerHandshake(conn net.Conn, answer string) {
	defer conn.Close()
	io.ReadFull(conn, make([]byte, 40))
	conn.Write([]byte(answer))
}

func TestDialDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.down.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()

		_, err := n.dialContext(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorIs(t, err, ErrUnreachable)
		for _, word := range []string{virtualAddr, "connection refused", "tried 5 times", "after 200ms"} {
			assert.ErrorContains(t, err, word)
		}
	})
}

func TestDialDeadlineOnTCP(t *testing.T) {
	testenv.NeedTimed(t)
	addr := freeAddr(t)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()

	_, err := Dial(ctx, addr, failFast)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	for _, word := range []string{addr, "connection refused", "tried", "ms"} {
		assert.ErrorContains(t, err, word)
	}
}

func TestDialWaitsForALateServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.down.Store(true)
		up := time.Now().Add(time.Minute)
		time.AfterFunc(time.Until(up), func() { n.down.Store(false) })

		n.dial()
		assert.WithinRange(t, time.Now(), up, up.Add(maxBackoff))
	})
}

func TestDialGivesUpOnAnotherJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		n.serve(ServerConfig{Job: "other"})
		due := time.Now().Add(defaultConflictTimeout)

		_, err := n.dialContext(t.Context())
		assert.ErrorAs(t, err, new(*InUseError))
		assert.ErrorIs(t, err, ErrInUse)
		assert.WithinRange(t, time.Now(), due, due.Add(maxBackoff))
	})
}

// A dial that ends before it would give up still reports the occupant, unless that has gone.
func TestDialDeadlineDuringConflict(t *testing.T) {
	for leaves, want := range map[bool]error{false: ErrInUse, true: ErrUnreachable} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork(t)
			n.serve(ServerConfig{Job: "other"})
			time.AfterFunc(time.Second, func() { n.down.Store(leaves) })
			ctx, cancel := context.WithTimeout(t.Context(), defaultConflictTimeout/2)
			defer cancel()

			_, err := n.dialContext(ctx)
			assert.ErrorIs(t, err, context.DeadlineExceeded)
			assert.ErrorIs(t, err, want)
		})
	}
}

// An unrelated service at one address of a host says nothing about the store at another.
func TestDialConflictAtOneAddress(t *testing.T) {
	occupied := endpoint{addr: "192.0.2.1:1"}
	for name, test := range map[string]struct {
		addr string
		err  error // nil if the attempt is still running
		want error
	}{
		"silent":          {"192.0.2.2:1", nil, ErrUnreachable},
		"timed out":       {"192.0.2.2:1", context.DeadlineExceeded, ErrUnreachable},
		"refused":         {"192.0.2.2:1", connlimit.ErrRefused, ErrUnreachable},
		"also occupied":   {"192.0.2.2:1", auth.ErrProtocol, ErrInUse},
		"unused loopback": {"[::1]:1", connlimit.ErrRefused, ErrInUse},
	} {
		other := endpoint{addr: test.addr}
		h := dialHistory{lastErr: map[string]error{}}
		h.setEndpoints([]endpoint{other, occupied}, nil)
		if test.err != nil {
			require.NoError(t, h.add(attempt{endpoint: other, err: test.err}, time.Hour), name)
		}

		const noWait = 0
		givesUp := h.add(attempt{endpoint: occupied, err: auth.ErrProtocol}, noWait) != nil
		assert.Equal(t, errors.Is(test.want, ErrInUse), givesUp, name)
		assert.Equal(t, test.want, h.kind(), name)
	}
}

func TestDialBeforeServe(t *testing.T) {
	addr := freeAddr(t)
	dialed := make(chan error, 1)
	go func() {
		s, err := Dial(t.Context(), addr, failFast)
		if err == nil {
			err = s.Close()
		}
		dialed <- err
	}()

	s, err := Serve(t.Context(), addr, ServerConfig{})
	require.NoError(t, err)
	defer s.Close()
	assert.NoError(t, <-dialed)
}

func TestDialForeignProtocol(t *testing.T) {
	l := listenTest(t)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			answerHandshake(conn, "SSH-2.0-OpenSSH_9.6\r\n")
		}
	}()

	_, err := Dial(t.Context(), l.Addr().String(), failFast)
	assert.ErrorIs(t, err, auth.ErrProtocol)
	assert.ErrorIs(t, err, ErrInUse)
}

func TestDialVersionMismatch(t *testing.T) {
	l := listenTest(t)
	go func() {
		conn, err := l.Accept() // only once, so that a retry would hang
		if err != nil {
			return
		}
		version9Preamble := "RNGO\x09" + strings.Repeat("x", 48)
		answerHandshake(conn, version9Preamble)
	}()

	_, err := Dial(t.Context(), l.Addr().String(), failFast)
	var version *auth.VersionError
	assert.ErrorAs(t, err, &version)
	assert.ErrorIs(t, err, ErrDenied)
}

func TestDialInvalidAddress(t *testing.T) {
	for _, addr := range []string{"", "host", "host:port:port", "host:no-such-port"} {
		_, err := Dial(t.Context(), addr, failFast)
		assert.ErrorContains(t, err, addr)
	}
}

// An unresponsive server must not delay cancellation.
func TestDialCanceledDuringHandshake(t *testing.T) {
	l := listenTest(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	testDone := make(chan struct{})
	defer close(testDone)

	go func() {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		conn.Read(make([]byte, 1)) // the handshake has begun
		cancel()
		<-testDone
	}()

	_, err := Dial(ctx, l.Addr().String(), failFast)
	assert.ErrorIs(t, err, context.Canceled)
}

func TestAdvertises(t *testing.T) {
	assert.True(t, Advertises(t.Context(), "192.0.2.1", "192.0.2.1"))
	assert.True(t, Advertises(t.Context(), "localhost", "127.0.0.1"))
	assert.True(t, Advertises(t.Context(), "127.0.0.1", "localhost"))
	assert.False(t, Advertises(t.Context(), "192.0.2.1", "192.0.2.2"))
	assert.False(t, Advertises(t.Context(), "", ""))
}

// TestMayBeBehindRouter listens on the store's port on this host. The store may then be behind a router only if none of
// its addresses belongs to this host.
func TestMayBeBehindRouter(t *testing.T) {
	_, port, err := net.SplitHostPort(listenTest(t).Addr().String())
	require.NoError(t, err)
	mayBeBehind := func(ips ...string) bool { return mayBeBehindRouter(ips, port) }

	assert.True(t, mayBeBehind("203.0.113.7"))
	assert.False(t, mayBeBehind(), "the name has no address")
	assert.False(t, mayBeBehind("127.0.1.1"), "Debian gives this address to the host's own name")

	own, err := netif.All()
	require.NoError(t, err)
	for _, a := range own {
		assert.False(t, mayBeBehind("203.0.113.7", a.Host()), "the name leads to %v", a)
	}
}

// TestAdvertisedNameDelaysNoAttempt checks that isOneOf, which Dial calls before each round of attempts, does not wait for
// a lookup of the advertised name.
func TestAdvertisedNameDelaysNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unanswered := make(chan struct{})
		own := &resolver{host: "node.example", done: unanswered, nextLookup: time.Now().Add(time.Hour)}
		ips := []string{"203.0.113.7"}
		assert.False(t, own.isOneOf(t.Context(), "store.example", ips)) // synctest would report a wait as a deadlock

		own.found = ips
		assert.True(t, own.isOneOf(t.Context(), "store.example", ips))
	})
}
