//go:build unix

package stream

import (
	"context"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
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

// An exhaustedListener fails with EMFILE once for each value that is sent to failures.
type exhaustedListener struct {
	pipeListener
	failures chan struct{}
}

func (l exhaustedListener) Accept() (net.Conn, error) {
	select {
	case <-l.failures:
		return nil, syscall.EMFILE
	case <-l.pipeListener:
		return nil, net.ErrClosed
	}
}

// exhaust makes l fail for each of the durations, once a minute.
func (l exhaustedListener) exhaust(ctx context.Context, shortages []time.Duration) {
	for _, shortage := range shortages {
		sleep.For(ctx, time.Minute)
		for start := time.Now(); time.Since(start) < shortage; {
			l.failures <- struct{}{}
		}
	}
}

func TestAcceptFailsAfterPeerTimeoutWithoutDescriptors(t *testing.T) {
	const (
		short = transport.DefaultPeerTimeout - 3*acceptRetryDelay
		long  = transport.DefaultPeerTimeout + 3*acceptRetryDelay
	)
	for _, test := range []struct {
		shortages []time.Duration
		want      []error
	}{
		{[]time.Duration{short, short, short}, []error{context.DeadlineExceeded}},
		{[]time.Duration{long}, []error{extension.ErrCannotAccept, syscall.EMFILE}},
	} {
		synctest.Test(t, func(t *testing.T) {
			tr := Open(Config{Name: "test", Purpose: "test"}, transport.Identity{WorldSize: 2})
			defer tr.Close()

			socket := exhaustedListener{pipeListener: make(pipeListener), failures: make(chan struct{})}
			open := func(context.Context) (net.Listener, error) { return socket, nil }
			l, err := tr.Serve(t.Context(), socket, open, func(net.Addr, uint64) (string, error) { return "", nil })
			require.NoError(t, err)

			var exhausting sync.WaitGroup
			defer exhausting.Wait()
			exhausting.Go(func() { socket.exhaust(t.Context(), test.shortages) })

			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			_, err = l.Accept(ctx)
			for _, want := range test.want {
				assert.ErrorIs(t, err, want, "after shortages of %v", test.shortages)
			}
		})
	}
}
