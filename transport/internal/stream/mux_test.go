//go:build unix

package stream

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
)

// A pipeListener accepts the connections that are sent to it.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if nc, ok := <-l; ok {
		return nc, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Addr() net.Addr { return &net.UnixAddr{} }

func (l pipeListener) Close() error {
	close(l)
	return nil
}

func TestHandshakesAreLimitedInNumberButNotInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := Open(Config{Name: "test", Purpose: "test"}, transport.Identity{WorldSize: 1 << 30})
		defer tr.Close()

		socket := make(pipeListener)
		open := func(context.Context) (net.Listener, error) { return socket, nil }
		_, err := tr.Serve(t.Context(), socket, open, func(net.Addr, uint64) (string, error) { return "", nil })
		require.NoError(t, err)

		var dialers []net.Conn
		const limit = 1024 // as in SECURITY.md
		for range limit + 1 {
			dialer, acceptor := net.Pipe()
			socket <- acceptor
			dialers = append(dialers, dialer)
		}
		sleep.For(t.Context(), 5*time.Hour)

		_, err = tr.Authenticate(t.Context(), dialers[0], 0)
		require.Error(t, err, "the oldest connection has not been dropped")
		for _, nc := range dialers[1:] {
			_, err := tr.Authenticate(t.Context(), nc, 0)
			require.NoError(t, err)
		}
	})
}
