//go:build unix

package stream

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// maxHandshakes limits the number of unauthenticated connections.
	maxHandshakes = 256
	// minHandshakeTimeout is generous because ranks may be starved of CPU. Package connlimit prevents
	// idle connections from locking ranks out in the meantime.
	minHandshakeTimeout = 30 * time.Second
	// maxWaitingConns limits the connections whose target rank is not listening yet.
	maxWaitingConns = 4096
	// maxClosedRoutes limits the number of closed listeners that a mux remembers.
	maxClosedRoutes = 4096
)

// muxes holds the listening sockets of this process.
var muxes = struct {
	sync.Mutex
	byKey map[muxKey]*mux
}{byKey: map[muxKey]*mux{}}

// muxKey identifies a shared listening socket.
type muxKey struct {
	security security
	socket   any
	// index separates the sockets of a rank that listens more than once, e.g. with two drivers.
	index int
}

// mux shares one listening socket among all Transports in the process that have the same
// configuration and token. Each incoming connection is authenticated in its own goroutine and
// routed by the job and rank in its hello. If that rank is not listening yet, the connection waits
// for it.
type mux struct {
	key        muxKey
	cfg        Config // from the first Transport; only Name is used
	socketID   uint64 // random; lets dialers detect a reused address
	l          net.Listener
	refs       int // guarded by muxes
	quit       chan struct{}
	wg         sync.WaitGroup
	limiter    *connlimit.Limiter
	rejections connlimit.RejectionLog

	mu          sync.Mutex
	peerTimeout time.Duration     // the longest of any listener
	handshaking map[net.Conn]bool // owned by handleConn; closed with the mux
	listeners   map[route]*listener
	waiting     map[net.Conn]route
	closed      map[route]bool
	closedOrder []route // keys of closed, oldest first
}

// route identifies the target of an incoming connection.
type route struct {
	job  uint64
	rank int
}

// attachToMux registers l with the first matching mux on which l's route is free, creating one if
// necessary.
func attachToMux(ctx context.Context, l *listener, socket any, open func(context.Context) (net.Listener, error)) error {
	key := muxKey{security: l.t.security(), socket: socket}
	muxes.Lock()
	defer muxes.Unlock()
	for ; ; key.index++ {
		m := muxes.byKey[key]
		if m == nil {
			nl, err := open(ctx)
			if err != nil {
				return err
			}
			m = newMux(key, l.t.cfg, nl)
			muxes.byKey[key] = m
		}
		if m.register(l) {
			m.refs++
			l.mux = m
			return nil
		}
	}
}

func newMux(key muxKey, cfg Config, l net.Listener) *mux {
	var id [8]byte
	rand.Read(id[:])
	m := &mux{
		key:         key,
		cfg:         cfg,
		socketID:    binary.LittleEndian.Uint64(id[:]),
		l:           l,
		quit:        make(chan struct{}),
		limiter:     connlimit.New(maxHandshakes),
		rejections:  connlimit.RejectionLog{Interval: 10 * time.Second},
		handshaking: map[net.Conn]bool{},
		listeners:   map[route]*listener{},
		waiting:     map[net.Conn]route{},
		closed:      map[route]bool{},
	}
	m.wg.Go(m.acceptLoop)
	return m
}

// release drops a reference and shuts the mux down after the last one. The socket is closed under
// the muxes lock so that the next mux can bind the same port.
func (m *mux) release() (err error) {
	muxes.Lock()
	m.refs--
	last := m.refs == 0
	if last {
		delete(muxes.byKey, m.key)
		close(m.quit)
		err = m.l.Close()
	}
	muxes.Unlock()
	if !last {
		return nil
	}
	m.mu.Lock()
	for nc := range m.handshaking {
		nc.Close()
	}
	m.mu.Unlock()
	m.wg.Wait()
	return err
}

// register routes connections to l, including those already waiting. It returns false if the route
// is taken.
func (m *mux) register(l *listener) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := l.route()
	if m.listeners[r] != nil {
		return false
	}
	m.listeners[r] = l
	m.peerTimeout = max(m.peerTimeout, l.t.id.PeerTimeout)
	delete(m.closed, r)
	for nc, to := range m.waiting {
		if to == r {
			nc.SetReadDeadline(time.Unix(1, 0)) // wakes awaitListener
		}
	}
	return true
}

// unregister removes l and marks its route as closed.
func (m *mux) unregister(l *listener) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := l.route()
	delete(m.listeners, r)
	m.closed[r] = true
	m.closedOrder = append(m.closedOrder, r)
	if len(m.closedOrder) > maxClosedRoutes {
		delete(m.closed, m.closedOrder[0])
		m.closedOrder = m.closedOrder[1:]
	}
}

// acceptLoop accepts connections without waiting for their handshakes, which keeps the listen
// backlog from filling up.
func (m *mux) acceptLoop() {
	for {
		nc, err := m.l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of file descriptors, or the peer has already disconnected
			m.logRejection(m.l.Addr(), fmt.Errorf("accept: %w", err))
			select {
			case <-time.After(50 * time.Millisecond):
				continue
			case <-m.quit:
				return
			}
		}
		pc, evicted := m.limiter.Add(nc)
		if evicted != nil {
			evicted.Close()
			m.logRejection(evicted.RemoteAddr(), errors.New("evicted: too many pending handshakes"))
		}
		m.wg.Go(func() { m.handleConn(pc) })
	}
}

// handleConn authenticates a connection and dispatches it to its listener, or closes it on error.
func (m *mux) handleConn(pc *connlimit.PendingConn) {
	nc := pc.Conn
	if !m.trackConn(nc) {
		nc.Close()
		return
	}
	ctx, cancel := runclock.WithTimeout(context.Background(), m.handshakeTimeout(), os.ErrDeadlineExceeded)
	var hello wire.Hello
	var secured net.Conn
	err := withContext(ctx, nc, func() (err error) {
		secured, hello, err = m.handshake(pc)
		return err
	})
	cancel()
	notEvicted := m.limiter.Done(pc, err == nil)
	if err == nil {
		err = m.dispatch(secured, hello)
	}
	m.untrackConn(nc)
	if err != nil {
		nc.Close()
		if notEvicted && !isDisconnect(err) {
			m.logRejection(nc.RemoteAddr(), err)
		}
	}
}

// trackConn arranges for nc to be closed with the mux. It returns false if the mux is closed.
func (m *mux) trackConn(nc net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	select {
	case <-m.quit:
		return false
	default:
		m.handshaking[nc] = true
		return true
	}
}

func (m *mux) untrackConn(nc net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.handshaking, nc)
}

// isDisconnect reports whether err means that either side closed the connection. This is routine:
// dialers race several addresses and drop all connections but one.
func isDisconnect(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// handshake authenticates the dialer, sends the socket ID and reads the hello.
func (m *mux) handshake(pc *connlimit.PendingConn) (nc net.Conn, hello wire.Hello, err error) {
	if nc, err = auth.Server(pc.Conn, pc, m.key.security.config(pc.Conn)); err != nil {
		return nil, hello, err
	}
	if _, err := nc.Write(binary.LittleEndian.AppendUint64(nil, m.socketID)); err != nil {
		return nil, hello, err
	}
	var b [wire.HelloSize]byte
	if err := readFull(nc, b[:]); err != nil {
		return nil, hello, err
	}
	hello, err = wire.ParseHello(b[:])
	return nc, hello, err
}

// handshakeTimeout returns the time that a dialer has to authenticate. It covers the peer timeout of
// every listener.
func (m *mux) handshakeTimeout() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return max(minHandshakeTimeout, m.peerTimeout)
}

// dispatch hands an authenticated connection to its listener, or sends the dialer a rejection.
func (m *mux) dispatch(nc net.Conn, hello wire.Hello) error {
	l, err := m.awaitListener(nc, route{hello.Job, int(hello.To)})
	if err != nil {
		return err
	}
	pc := wire.ListenerClosed
	if hello.Lane == pingLane {
		if l != nil {
			pc = wire.Accepted
		}
		nc.Write([]byte{byte(pc)})
		return nc.Close()
	}
	if l != nil {
		pc, err = l.admit(nc, hello)
	}
	if err == nil && pc != wire.Accepted {
		nc.Write([]byte{byte(pc)})
		if pc == wire.ListenerClosed { // routine when a group closes, so it is not logged
			return net.ErrClosed
		}
		err = fmt.Errorf("connection from rank %d of job %#x to rank %d: %v", hello.From, hello.Job, hello.To, pc)
	}
	return err
}

// awaitListener returns the listener for a route, or nil if it has closed. If there is none yet, it
// waits by reading from nc, on which the dialer must not send anything. The read returns when the
// dialer disconnects or when register expires its deadline.
func (m *mux) awaitListener(nc net.Conn, to route) (*listener, error) {
	for {
		if l, known, err := m.lookupOrEnqueue(nc, to); known || err != nil {
			return l, err
		}
		var b [1]byte
		n, err := nc.Read(b[:])
		m.mu.Lock()
		delete(m.waiting, nc)
		m.mu.Unlock()
		switch {
		case n > 0:
			return nil, fmt.Errorf("%w: dialer sent data before the handshake completed", transport.ErrProtocol)
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return nil, err
		}
		if err := nc.SetReadDeadline(time.Time{}); err != nil {
			return nil, err
		}
	}
}

// lookupOrEnqueue returns the listener for a route, or nil if it has closed. If the route is
// unknown, it adds nc to m.waiting and returns known == false.
func (m *mux) lookupOrEnqueue(nc net.Conn, to route) (l *listener, known bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l = m.listeners[to]
	switch {
	case l != nil || m.closed[to]:
		return l, true, nil
	case len(m.waiting) >= maxWaitingConns:
		return nil, false, fmt.Errorf("too many connections waiting for groups that are not open yet (limit %d)", maxWaitingConns)
	}
	m.waiting[nc] = to
	return nil, false, nil
}

// logRejection logs a rejected connection. It logs nothing during shutdown, when no listener is
// left.
func (m *mux) logRejection(from net.Addr, reason error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.listeners { // use any listener's logger
		m.rejections.Record(l.t.log, m.cfg.Name+": connection refused", from, reason)
		return
	}
}
