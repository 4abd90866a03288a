package inproc

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// inprocTransport implements [transport.Transport] and [extension.SharedMemory] for one rank of a
// Network. Only Wake, Close, Kill and Dial may be called concurrently with other methods.
type inprocTransport struct {
	job *job
	id  transport.Identity

	completions completions
	woken       atomic.Bool // set by Wake; cleared by the wait that it interrupts
	timer       *time.Timer // fires at the next modeled arrival; used only by the owner
	busyUntil   time.Time   // when the last posted send finishes transmitting; used only by the owner
	localGroup  localGroup
	segments    atomic.Uint64 // regions registered so far

	// mu guards the fields below. Lock order: mu, direction.mu, completions.mu.
	mu       sync.Mutex
	conns    []*conn
	listener *listener
	closed   bool
}

func newTransport(j *job, id transport.Identity) *inprocTransport {
	return &inprocTransport{
		job:         j,
		id:          id,
		completions: completions{wake: make(chan struct{}, 1)},
		localGroup:  localGroup{wake: make(chan struct{}, 1)},
	}
}

// Caps returns the transport's capabilities. It supports host and pinned memory.
func (t *inprocTransport) Caps() transport.Caps {
	return transport.Caps{
		Name:       driverName,
		InProcess:  t.job.net == processNetwork, // other Networks may simulate separate hosts
		Kinds:      []mem.Kind{mem.Host, mem.Pinned},
		Overlaps:   true,
		MaxMessage: maxMessage,
		QueueDepth: t.job.net.cfg.QueueDepth,
	}
}

// Register makes m usable in requests.
func (t *inprocTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if kind := m.Kind(); kind != mem.Host && kind != mem.Pinned {
		return nil, opError("register", noPeer, fmt.Errorf("%w: %v memory", transport.ErrNotSupported, kind))
	}

	segment := t.segments.Add(1) // starts at 1, because the zero Address is invalid
	r := &region{t: t, m: m, segment: segment}
	t.job.sharedState.add(r)
	return r, nil
}

// Listen starts listening for connections.
func (t *inprocTransport) Listen(ctx context.Context) (transport.Listener, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch {
	case ctx.Err() != nil:
		return nil, opError("listen", noPeer, ctx.Err())
	case t.closed:
		return nil, opError("listen", noPeer, transport.ErrClosed)
	case t.listener != nil:
		return nil, invalid("listen", noPeer, "already listening")
	}

	t.listener = newListener(t)
	t.job.addListener(t.listener)
	return t.listener, nil
}

// Dial connects to the listener at addr, waiting for the peer to call Listen if necessary.
func (t *inprocTransport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	conn, err := t.dial(ctx, addr, peer)
	if err != nil {
		return nil, opError("dial", peer.Rank, fmt.Errorf("%s: %w", addr, err))
	}
	return conn, nil
}

// dial hands a request to the peer's Accept, which creates both ends of the connection.
func (t *inprocTransport) dial(ctx context.Context, addr string, peer transport.Peer) (*conn, error) {
	if addr != t.job.net.addr(peer.Rank) {
		return nil, fmt.Errorf("%w: the rank has no listener at this address", transport.ErrPeerLost)
	}
	l, err := t.awaitListener(ctx, peer.Rank)
	if err != nil {
		return nil, err
	}

	req := dialRequest{from: t, index: peer.Index, result: make(chan dialResult, 1)}
	select {
	case l.dials <- req:
	case <-l.closed:
		return nil, errListenerClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	// Accept answers promptly once it has the request, so this need not watch ctx.
	result := <-req.result
	return result.conn, result.err
}

// awaitListener waits until rank has called Listen and returns its listener, which may be closed.
func (t *inprocTransport) awaitListener(ctx context.Context, rank int) (*listener, error) {
	for {
		l, listenerAdded := t.job.listener(rank)
		if l != nil {
			return l, nil
		}

		select {
		case <-listenerAdded: // possibly that of another rank
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Wake makes the current or the next Wait return.
func (t *inprocTransport) Wake() {
	t.woken.Store(true) // before the signals, so that a sleeper finds it when it wakes
	t.completions.signal()
	t.localGroup.signal()
}

// Close closes all connections gracefully.
func (t *inprocTransport) Close() error {
	t.shutdown(transport.ErrPeerClosed)
	return nil
}

// Kill simulates a crash for tests: it closes the transport so that peers get ErrPeerLost.
func (t *inprocTransport) Kill() { t.shutdown(transport.ErrPeerLost) }

// shutdown closes the transport. The peers' requests fail with remoteErr.
func (t *inprocTransport) shutdown(remoteErr error) {
	t.mu.Lock()
	conns := t.conns
	listener := t.listener
	t.conns = nil
	t.closed = true // addConn and Listen fail from now on
	t.mu.Unlock()

	if listener != nil {
		listener.Close() // locks t.mu
	}
	for _, c := range conns {
		c.duplex.fail(c.side, transport.ErrClosed, remoteErr)
	}
	t.job.remove(t)

	t.notifyClosed(remoteErr)
	t.completions.signal() // interrupts Wait even if no request was outstanding
}

// addConn adds c, unless a live connection has the same peer, index and dialer.
func (t *inprocTransport) addConn(c *conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return transport.ErrClosed
	}

	for _, other := range t.conns {
		sameIndex := other.peer == c.peer && other.accepted == c.accepted
		if sameIndex && other.duplex.alive() {
			return fmt.Errorf("%w: connection %d to rank %d is already open", transport.ErrInvalid, c.peer.Index, c.peer.Rank)
		}
	}
	t.conns = append(t.conns, c)
	return nil
}

func (t *inprocTransport) removeConn(c *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.Index(t.conns, c); i >= 0 {
		t.conns = slices.Delete(t.conns, i, i+1)
	}
}

// removeListener removes l so that Listen can be called again.
func (t *inprocTransport) removeListener(l *listener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.listener == l {
		t.listener = nil
	}
}

func (t *inprocTransport) isClosed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.closed
}

// RoundTrip implements [extension.PathDescriber]. It returns twice Config.Latency.
func (t *inprocTransport) RoundTrip(int) time.Duration { return 2 * t.job.net.cfg.Latency }

// LinkRate implements [extension.PathDescriber]. It returns Config.Bandwidth in Gbit/s.
func (t *inprocTransport) LinkRate() float64 { return t.job.net.cfg.Bandwidth * 8 / 1e9 }
