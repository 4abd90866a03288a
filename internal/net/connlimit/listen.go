package connlimit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
)

// Listen is like [ListenAll] for the first free port in the inclusive range from..to, which may be
// descending.
func Listen(ctx context.Context, hosts []string, from, to int) (net.Listener, error) {
	step := 1
	if to < from {
		step = -1
	}
	for port := from; ; port += step {
		l, err := ListenAll(ctx, hosts, port)
		if err == nil {
			return l, nil
		}
		if !errors.Is(err, ErrAddrInUse) {
			return nil, fmt.Errorf("listen address %q: %w", strings.Join(hosts, ","), err)
		}
		if port == to {
			return nil, fmt.Errorf("all ports in %d-%d are in use (%w); widen the port range or unset it",
				min(from, to), max(from, to), err)
		}
	}
}

// ListenAll listens on the same TCP port of each of hosts, which must not be empty. An empty host means
// all interfaces, and port 0 means an ephemeral port. The listener's Addr is that of the first host.
func ListenAll(ctx context.Context, hosts []string, port int) (net.Listener, error) {
	// The system chooses an ephemeral port for the first host, and it may be taken on another.
	const maxAttempts = 32
	sockets, err := openSockets(ctx, hosts, port)
	for attempt := 1; port == 0 && errors.Is(err, ErrAddrInUse) && attempt < maxAttempts; attempt++ {
		sockets, err = openSockets(ctx, hosts, port)
	}

	switch {
	case err != nil:
		return nil, err
	case len(sockets) == 1:
		return sockets[0], nil
	}
	return newMultiListener(sockets), nil
}

// Sockets returns the sockets of a result of [Listen] or [ListenAll].
func Sockets(l net.Listener) []net.Listener {
	if multi, ok := l.(*multiListener); ok {
		return multi.sockets
	}
	return []net.Listener{l}
}

// openSockets returns at least one socket, or an error.
func openSockets(ctx context.Context, hosts []string, port int) ([]net.Listener, error) {
	// With the default number of keep-alive probes, a network outage of 150 s would close a connection that is
	// still in its handshake. 127 is the largest number that Linux accepts.
	lc := net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Count: 127}}
	var sockets []net.Listener
	for i, host := range hosts {
		if slices.Contains(hosts[:i], host) {
			continue
		}
		socket, err := lc.Listen(ctx, "tcp", net.JoinHostPort(host, fmt.Sprint(port)))

		// An interface lists IPv6 addresses that cannot be bound during duplicate address detection, or
		// after it has failed. Peers cannot reach them either.
		tentative := errors.Is(err, errAddrNotAvailable) && strings.Contains(host, ":")
		if tentative && i > 0 {
			continue
		}
		if err != nil {
			closeAll(sockets)
			return nil, err
		}
		sockets = append(sockets, socket)
		port = socket.Addr().(*net.TCPAddr).Port
	}
	return sockets, nil
}

func closeAll(sockets []net.Listener) error {
	var errs []error
	for _, socket := range sockets {
		errs = append(errs, socket.Close())
	}
	return errors.Join(errs...)
}

// A multiListener accepts the connections of several sockets. Each socket has a goroutine, which does not
// accept again until Accept has taken its previous result. If the caller of Accept pauses after an error, the
// goroutines therefore pause too, instead of retrying in a tight loop.
type multiListener struct {
	sockets   []net.Listener
	results   chan acceptResult
	closed    chan struct{}
	closeOnce sync.Once
	accepting sync.WaitGroup
}

type acceptResult struct {
	conn net.Conn
	err  error
}

func newMultiListener(sockets []net.Listener) *multiListener {
	l := &multiListener{sockets: sockets, results: make(chan acceptResult), closed: make(chan struct{})}
	for _, socket := range sockets {
		l.accepting.Go(func() { l.acceptFrom(socket) })
	}
	return l
}

func (l *multiListener) acceptFrom(socket net.Listener) {
	for {
		conn, err := socket.Accept()
		select {
		case l.results <- acceptResult{conn: conn, err: err}:
		case <-l.closed:
			if err == nil {
				conn.Close()
			}
			return
		}
	}
}

func (l *multiListener) Accept() (net.Conn, error) {
	select {
	case r := <-l.results:
		return r.conn, r.err
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *multiListener) Addr() net.Addr { return l.sockets[0].Addr() }

func (l *multiListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	err := closeAll(l.sockets)
	l.accepting.Wait()
	return err
}
