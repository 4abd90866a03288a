package rendezvous

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

// failFast does not wait for an occupied address to become free.
var failFast = ClientConfig{conflictTimeout: time.Nanosecond}

// freeAddr returns an unused loopback address.
func freeAddr(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().String()
}

func TestDialDeadline(t *testing.T) {
	addr := freeAddr(t)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_, err := Dial(ctx, addr, failFast)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	for _, word := range []string{addr, "connection refused", "tried", "ms"} {
		assert.ErrorContains(t, err, word)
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
	if err != nil {
		t.Skipf("%s is no longer free: %v", addr, err)
	}
	defer s.Close()
	assert.NoError(t, <-dialed)
}

func TestDialForeignProtocol(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			io.ReadFull(conn, make([]byte, 40)) // part of the hello
			conn.Write([]byte("SSH-2.0-OpenSSH_9.6\r\n"))
			conn.Close()
		}
	}()
	_, err = Dial(t.Context(), l.Addr().String(), failFast)
	assert.ErrorIs(t, err, auth.ErrProtocol)
}

func TestDialVersionMismatch(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil { // accept only once, so that a retry would hang
			defer conn.Close()
			io.ReadFull(conn, make([]byte, 40))
			conn.Write([]byte("RNGO\x09" + strings.Repeat("x", 48)))
		}
	}()
	var version *auth.VersionError
	if _, err := Dial(t.Context(), l.Addr().String(), failFast); !errors.As(err, &version) {
		t.Errorf("got %v", err)
	}
}

func TestDialInvalidAddress(t *testing.T) {
	for _, addr := range []string{"", "host", "host:port:port", "host:no-such-port"} {
		_, err := Dial(t.Context(), addr, failFast)
		assert.ErrorContains(t, err, addr)
	}
}

// An unresponsive server must not delay cancellation.
func TestDialCanceledDuringHandshake(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	defer close(done)
	go func() {
		if conn, err := l.Accept(); err == nil {
			defer conn.Close()
			conn.Read(make([]byte, 1)) // the handshake has begun
			cancel()
			<-done
		}
	}()
	_, err = Dial(ctx, l.Addr().String(), failFast)
	assert.ErrorIs(t, err, context.Canceled)
}
