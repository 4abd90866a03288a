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

	"github.com/ringo-ccl/ringo/internal/auth"
	"github.com/ringo-ccl/ringo/internal/connlimit"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// maxHandshakes bounds the connections that have proved nothing yet.
	maxHandshakes = 256
	// handshakeTimeout is how long one of them may take. Members may wait for a processor; strangers
	// keep nobody out, see package door.
	handshakeTimeout = 30 * time.Second
	// maxWaitingConns bounds the connections that wait for their group to open here.
	maxWaitingConns = 4096
	// maxClosedRoutes is how many ranks a hub remembers that listen no more.
	maxClosedRoutes = 4096
)

// muxes are the listening sockets of this process.
var muxes = struct {
	sync.Mutex
	byKey map[muxKey]*mux
}{byKey: map[muxKey]*mux{}}

// muxKey is what Transports that share a socket have in common.
type muxKey struct {
	purpose, token string
	socket         any
	index          int // from 0: a rank that listens twice, as over two drivers, does so on two sockets
}

// mux is one listening socket for all Transports that this process opens with equal configuration
// and token. Each connection proves the token in a goroutine of its own; its hello then says which
// rank of which job it is for. One for a rank that does not listen yet waits until it does.
type mux struct {
	key        muxKey
	cfg        Config // of the first Transport: what concerns strangers is the same for all
	socketID   uint64 // tells this hub from all others: who has it in an address finds out whether it is there still
	l          net.Listener
	refs       int // guarded by hubs
	quit       chan struct{}
	wg         sync.WaitGroup
	limiter    *connlimit.Limiter
	rejections connlimit.RejectionLog

	mu          sync.Mutex
	handshaking map[net.Conn]bool // by greet: closed with the hub
	listeners   map[route]*listener
	waiting     map[net.Conn]route
	closed      map[route]bool
	closedOrder []route // left, oldest first
}

// route is whom a connection is for.
type route struct {
	job  uint64
	rank int
}

// attachToMux has l take part in the first of the process's hubs for a socket that has no other listener for its
// rank, and opens one if there is none.
func attachToMux(ctx context.Context, l *listener, socket any, open func(context.Context) (net.Listener, error)) error {
	key := muxKey{purpose: l.t.cfg.Purpose, token: string(l.t.id.Token), socket: socket}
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
	m := &mux{key: key, cfg: cfg, socketID: binary.LittleEndian.Uint64(id[:]), l: l, quit: make(chan struct{}),
		limiter: connlimit.New(maxHandshakes), rejections: connlimit.RejectionLog{Interval: 10 * time.Second},
		handshaking: map[net.Conn]bool{}, listeners: map[route]*listener{}, waiting: map[net.Conn]route{}, closed: map[route]bool{}}
	m.wg.Go(m.acceptLoop)
	return m
}

// release ends the hub with its last user. Who opens the next one finds the port free.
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

// register lets l have the connections for its rank, also those that wait for it already. It says whether
// that was free.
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
			nc.SetReadDeadline(time.Unix(1, 0)) // see await
		}
	}
	return true
}

// unregister gives l no more connections.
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

// acceptLoop takes connections as fast as they come, so that the kernel's queue always has room for members.
func (m *mux) acceptLoop() {
	for {
		nc, err := m.l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of descriptors, or the peer is gone already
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
			m.logRejection(evicted.RemoteAddr(), errors.New("others needed its place in the handshake"))
		}
		m.wg.Go(func() { m.handleConn(pc) })
	}
}

// handleConn lets one connection prove itself, and hands it to the rank that it is for or closes it.
func (m *mux) handleConn(pc *connlimit.PendingConn) {
	nc := pc.Conn
	if !m.trackConn(nc) {
		nc.Close()
		return
	}
	hello, err := m.handshake(pc)
	notEvicted := m.limiter.Done(pc, err == nil)
	if err == nil {
		err = m.dispatch(nc, hello)
	}
	m.untrackConn(nc)
	if err != nil {
		nc.Close()
		if notEvicted && !isDisconnect(err) {
			m.logRejection(nc.RemoteAddr(), err)
		}
	}
}

// trackConn has nc closed with the hub, and says whether that is still open.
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

// isDisconnect says that the other end has closed the connection: it has found a better way, or this
// hub has closed.
func isDisconnect(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// handshake reads nothing but fixed-size messages.
func (m *mux) handshake(pc *connlimit.PendingConn) (hello wire.Hello, err error) {
	pc.SetDeadline(time.Now().Add(handshakeTimeout))
	if err := auth.Server(pc, m.cfg.Purpose, []byte(m.key.token)); err != nil {
		return hello, err
	}
	if _, err := pc.Write(binary.LittleEndian.AppendUint64(nil, m.socketID)); err != nil {
		return hello, err
	}
	var b [wire.HelloSize]byte
	if err := readFull(pc, b[:]); err != nil {
		return hello, err
	}
	if hello, err = wire.ParseHello(b[:]); err != nil {
		return hello, err
	}
	return hello, pc.SetDeadline(time.Time{})
}

// dispatch gives a connection that has proved itself to the rank that it is for, or tells it why not.
func (m *mux) dispatch(nc net.Conn, hello wire.Hello) error {
	l, err := m.awaitListener(nc, route{hello.Job, int(hello.To)})
	if err != nil {
		return err
	}
	pc := wire.ListenerClosed
	if l != nil {
		pc, err = l.admit(nc, hello)
	}
	if err == nil && pc != wire.Accepted {
		nc.Write([]byte{byte(pc)})
		err = fmt.Errorf("rank %d of job %#x dialed rank %d, but %v", hello.From, hello.Job, hello.To, pc)
	}
	return err
}

// awaitListener finds the listener of the rank that nc is for, nil if that listens no more. It waits for one to
// come as long as the dialer does, which says nothing meanwhile: reading from it notices its end, and
// enter interrupts that.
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
			return nil, fmt.Errorf("%w: it spoke before it was answered", transport.ErrProtocol)
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return nil, err
		}
		if err := nc.SetReadDeadline(time.Time{}); err != nil {
			return nil, err
		}
	}
}

// lookupOrEnqueue returns the listener of a rank, nil if that listens no more. If it is not known yet, nc is listed
// among those that wait for it.
func (m *mux) lookupOrEnqueue(nc net.Conn, to route) (l *listener, known bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	l = m.listeners[to]
	switch {
	case l != nil || m.closed[to]:
		return l, true, nil
	case len(m.waiting) >= maxWaitingConns:
		return nil, false, fmt.Errorf("%d connections wait for groups that are not open here", maxWaitingConns)
	}
	m.waiting[nc] = to
	return nil, false, nil
}

// logRejection logs that a connection was turned away. While the hub closes that is no fault of others.
func (m *mux) logRejection(from net.Addr, reason error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.listeners { // any will do
		m.rejections.Record(l.t.log, m.cfg.Name+": connection refused", from, reason)
		return
	}
}
