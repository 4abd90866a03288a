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
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// maxHandshakes limits the unauthenticated connections, which have no timeout.
	maxHandshakes = 1024
	// maxWaitingConns limits the connections whose target rank is not listening yet.
	maxWaitingConns = 4096
	// maxClosedRoutes limits the number of closed listeners that a mux remembers.
	maxClosedRoutes = 4096
	// acceptRetryDelay is the pause after accept(2) fails.
	acceptRetryDelay = 50 * time.Millisecond
	// maxFailureGap is the longest interval between failures of accept(2) that count as consecutive. A longer
	// one means that the error had cleared or that the process was suspended.
	maxFailureGap = 20 * acceptRetryDelay
)

// muxes holds the listening sockets of this process. It is locked before mux.mu.
var muxes = struct {
	sync.Mutex
	byKey map[muxKey]*mux
}{byKey: map[muxKey]*mux{}}

// muxKey identifies a shared listening socket.
type muxKey struct {
	security security
	socket   any // the argument of Serve
	// index separates the sockets of a rank that listens more than once, e.g. with two drivers.
	index int
}

// route identifies the target of an incoming connection.
type route struct {
	job  uint64
	rank int
}

// mux shares one listening socket among all Transports in the process that have the same configuration and
// token. It passes each connection to the listener for its route, which is the job and rank in its hello. A
// route has these states:
//
//	unknown -- register --> listening -- unregister --> closed
//	   ^                        ^------- register --------+
//	   +------------- maxClosedRoutes later closures -----+
//
// Each incoming connection has a goroutine, handleConn, which takes it through these states:
//
//	handshake --+-- route is listening --> passed to listener.admit
//	   |        +-- route is closed -----> rejected with ListenerClosed
//	   |        +-- route is unknown ----> waiting -- register --> routed again
//	   |                                      |
//	   +-- error or eviction -----------------+-- dialer disconnects --> closed
type mux struct {
	key        muxKey
	name       string // Config.Name of the first Transport
	socket     net.Listener
	socketID   uint64         // random; lets dialers detect a reused address
	refs       int            // number of listeners; guarded by muxes
	quit       chan struct{}  // closed with the last listener
	wg         sync.WaitGroup // acceptLoop and all handleConn goroutines
	limiter    *connlimit.Limiter
	rejections connlimit.RejectionLog

	mu          sync.Mutex
	handshaking map[net.Conn]bool // owned by handleConn; closed with the mux
	listeners   map[route]*listener
	waiting     map[net.Conn]route // connections whose route is unknown
	closed      map[route]bool
	closedOrder []route // keys of closed, oldest first
}

// attachToMux registers l with the first matching mux on which l's route is free, creating one if
// necessary.
func attachToMux(ctx context.Context, l *listener, socket any, open func(context.Context) (net.Listener, error)) error {
	muxes.Lock()
	defer muxes.Unlock()

	// The loop ends because all routes of a new mux are free.
	for index := 0; ; index++ {
		key := muxKey{security: l.t.security(), socket: socket, index: index}
		m := muxes.byKey[key]
		if m == nil {
			opened, err := open(ctx)
			if err != nil {
				return err
			}
			m = newMux(key, l.t.cfg.Name, opened)
			muxes.byKey[key] = m
		}

		if registered := m.register(l); registered {
			m.refs++
			l.mux = m
			return nil
		}
	}
}

// newMux starts accepting connections on socket.
func newMux(key muxKey, name string, socket net.Listener) *mux {
	var id [8]byte
	rand.Read(id[:])

	m := &mux{
		key:         key,
		name:        name,
		socket:      socket,
		socketID:    binary.LittleEndian.Uint64(id[:]),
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

// release drops a reference and shuts the mux down after the last one.
func (m *mux) release() error {
	muxes.Lock()
	m.refs--
	if m.refs > 0 {
		muxes.Unlock()
		return nil
	}
	delete(muxes.byKey, m.key)
	close(m.quit)
	err := m.socket.Close() // under the lock, so that the next mux can bind the same port
	muxes.Unlock()

	// Interrupt the handshakes. trackConn admits no new ones, because m.quit is closed.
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
	delete(m.closed, r)

	for nc, to := range m.waiting {
		if to == r {
			nc.SetReadDeadline(expired) // wakes awaitRegister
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
		nc, err := m.socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of file descriptors, or the peer has already disconnected
			m.logRejection(m.socket.Addr(), fmt.Errorf("accept: %w", err))
			m.reportFailure(err)
			select {
			case <-time.After(acceptRetryDelay):
				continue
			case <-m.quit:
				return
			}
		}

		pending, evicted := m.limiter.Add(nc)
		if evicted != nil {
			evicted.Close()
			m.logRejection(evicted.RemoteAddr(), errors.New("evicted: too many pending handshakes"))
		}
		m.wg.Go(func() { m.handleConn(pending) })
	}
}

// reportFailure sends an error from accept(2) to each listener that is blocked in Accept.
func (m *mux) reportFailure(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, l := range m.listeners {
		select {
		case l.failures <- err:
		default:
		}
	}
}

// handleConn authenticates a connection and dispatches it to its listener, or closes it on error.
func (m *mux) handleConn(pending *connlimit.PendingConn) {
	nc := pending.Conn
	if tracked := m.trackConn(nc); !tracked {
		nc.Close()
		return
	}

	// Leave the limiter before dispatch, which may wait indefinitely for the target rank to listen.
	// An authenticated connection must not be evicted meanwhile.
	secured, hello, err := m.handshake(pending)
	evicted := !m.limiter.Done(pending, err == nil)
	if err == nil {
		err = m.dispatch(secured, hello)
	}
	m.untrackConn(nc)
	if err == nil {
		return
	}

	nc.Close()
	isRoutine := isDisconnect(err) || errors.Is(err, auth.ErrOtherService)
	if !evicted && !isRoutine { // acceptLoop has logged an eviction
		m.logRejection(nc.RemoteAddr(), err)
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

// handshake authenticates the dialer, sends the socket ID and reads the hello. It has no time limit, because
// a debugger may be holding the dialer. The limiter evicts idle connections when it needs their places.
func (m *mux) handshake(pending *connlimit.PendingConn) (net.Conn, wire.Hello, error) {
	secured, err := auth.Server(pending.Conn, pending, m.key.security.config(pending.Conn))
	if err != nil {
		return nil, wire.Hello{}, err
	}

	id := binary.LittleEndian.AppendUint64(nil, m.socketID)
	if _, err := secured.Write(id); err != nil {
		return nil, wire.Hello{}, err
	}

	var encoded [wire.HelloSize]byte
	if err := readFull(secured, encoded[:]); err != nil {
		return nil, wire.Hello{}, err
	}
	hello, err := wire.ParseHello(encoded[:])
	return secured, hello, err
}

// dispatch hands an authenticated connection to its listener, answers a call, or sends
// the dialer a rejection. After an error, the caller must close nc.
func (m *mux) dispatch(nc net.Conn, hello wire.Hello) error {
	l, err := m.awaitListener(nc, route{job: hello.Job, rank: int(hello.To)})
	if err != nil {
		return err
	}
	if hello.Index == callIndex && l != nil {
		return m.answerCall(nc, l, transport.Peer{Rank: int(hello.From), Index: callIndex})
	}

	status := wire.ListenerClosed
	if l != nil {
		status, err = l.admit(nc, hello)
		if err != nil {
			return err
		}
	}
	if status == wire.Accepted {
		return nil // nc has a new owner, which sends the status
	}

	writeHelloStatus(nc, status)
	if status == wire.ListenerClosed || status == wire.NoMoreSockets { // routine, so it is not logged
		return net.ErrClosed
	}
	return fmt.Errorf("connection from rank %d of job %#x to rank %d: %v", hello.From, hello.Job, hello.To, status)
}

// awaitListener returns the listener for a route, or nil if it has closed. If the route is unknown, it
// waits until a listener registers or the dialer disconnects.
func (m *mux) awaitListener(nc net.Conn, to route) (*listener, error) {
	for {
		l, known, err := m.lookupOrEnqueue(nc, to)
		if err != nil {
			return nil, err
		}
		if known {
			return l, nil
		}

		if err := m.awaitRegister(nc); err != nil {
			return nil, err
		}
	}
}

// lookupOrEnqueue returns the listener for a route, or nil if it has closed. If the route is
// unknown, it adds nc to m.waiting and returns known == false. Doing both under one lock ensures that
// register does not miss nc.
func (m *mux) lookupOrEnqueue(nc net.Conn, to route) (l *listener, known bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if l := m.listeners[to]; l != nil {
		return l, true, nil
	}
	if m.closed[to] {
		return nil, true, nil
	}

	if len(m.waiting) >= maxWaitingConns {
		return nil, false, fmt.Errorf("too many connections waiting for groups that are not open yet (limit %d)", maxWaitingConns)
	}
	m.waiting[nc] = to
	return nil, false, nil
}

// awaitRegister waits until register wakes nc, and removes nc from m.waiting. It waits by reading from
// nc, on which the dialer must not send anything, so that it also notices a disconnect. register ends
// the read by expiring its deadline.
func (m *mux) awaitRegister(nc net.Conn) error {
	var b [1]byte
	n, err := nc.Read(b[:])

	m.mu.Lock()
	delete(m.waiting, nc)
	m.mu.Unlock()

	if n > 0 {
		return fmt.Errorf("%w: dialer sent data before the handshake completed", transport.ErrProtocol)
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return nc.SetReadDeadline(time.Time{})
}

// logRejection logs a rejected connection. It logs nothing during shutdown, when no listener is
// left.
func (m *mux) logRejection(from net.Addr, reason error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, l := range m.listeners { // use any listener's logger
		m.rejections.Record(l.t.log, m.name+": connection refused", from, reason)
		return
	}
}

// isDisconnect reports whether err means that either side closed the connection. This is routine:
// dialers race several addresses and drop all connections but one.
func isDisconnect(err error) bool {
	return isAny(err, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, syscall.ECONNRESET, syscall.EPIPE)
}
