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
	// maxVisitors bounds the connections that have proved nothing yet.
	maxVisitors = 256
	// handshakeTimeout is how long one of them may take. Members may wait for a processor; strangers
	// keep nobody out, see package door.
	handshakeTimeout = 30 * time.Second
	// maxEarly bounds the connections that wait for their group to open here.
	maxEarly = 4096
	// maxLeft is how many ranks a hub remembers that listen no more.
	maxLeft = 4096
)

// hubs are the listening sockets of this process.
var hubs = struct {
	sync.Mutex
	byKey map[hubKey]*hub
}{byKey: map[hubKey]*hub{}}

// hubKey is what Transports that share a socket have in common.
type hubKey struct {
	purpose, token string
	socket         any
	number         int // from 0: a rank that listens twice, as over two drivers, does so on two sockets
}

// hub is one listening socket for all Transports that this process opens with equal configuration
// and token. Each connection proves the token in a goroutine of its own; its hello then says which
// rank of which job it is for. One for a rank that does not listen yet waits until it does.
type hub struct {
	key    hubKey
	cfg    Config // of the first Transport: what concerns strangers is the same for all
	number uint64 // tells this hub from all others: who has it in an address finds out whether it is there still
	l      net.Listener
	users  int // guarded by hubs
	quit   chan struct{}
	all    sync.WaitGroup
	door   *connlimit.Limiter
	turned connlimit.RejectionLog

	mu      sync.Mutex
	held    map[net.Conn]bool // by greet: closed with the hub
	open    map[place]*listener
	early   map[net.Conn]place
	left    map[place]bool
	leaving []place // left, oldest first
}

// place is whom a connection is for.
type place struct {
	job  uint64
	rank int
}

// share has l take part in the first of the process's hubs for a socket that has no other listener for its
// rank, and opens one if there is none.
func share(ctx context.Context, l *listener, socket any, open func(context.Context) (net.Listener, error)) error {
	key := hubKey{purpose: l.t.cfg.Purpose, token: string(l.t.id.Token), socket: socket}
	hubs.Lock()
	defer hubs.Unlock()
	for ; ; key.number++ {
		h := hubs.byKey[key]
		if h == nil {
			nl, err := open(ctx)
			if err != nil {
				return err
			}
			h = newHub(key, l.t.cfg, nl)
			hubs.byKey[key] = h
		}
		if h.enter(l) {
			h.users++
			l.h = h
			return nil
		}
	}
}

func newHub(key hubKey, cfg Config, l net.Listener) *hub {
	var number [8]byte
	rand.Read(number[:])
	h := &hub{key: key, cfg: cfg, number: binary.LittleEndian.Uint64(number[:]), l: l, quit: make(chan struct{}),
		door: connlimit.New(maxVisitors), turned: connlimit.RejectionLog{Interval: 10 * time.Second},
		held: map[net.Conn]bool{}, open: map[place]*listener{}, early: map[net.Conn]place{}, left: map[place]bool{}}
	h.all.Go(h.accept)
	return h
}

// release ends the hub with its last user. Who opens the next one finds the port free.
func (h *hub) release() (err error) {
	hubs.Lock()
	h.users--
	last := h.users == 0
	if last {
		delete(hubs.byKey, h.key)
		close(h.quit)
		err = h.l.Close()
	}
	hubs.Unlock()
	if !last {
		return nil
	}
	h.mu.Lock()
	for nc := range h.held {
		nc.Close()
	}
	h.mu.Unlock()
	h.all.Wait()
	return err
}

// enter lets l have the connections for its rank, also those that wait for it already. It says whether
// that was free.
func (h *hub) enter(l *listener) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	at := l.place()
	if h.open[at] != nil {
		return false
	}
	h.open[at] = l
	delete(h.left, at)
	for nc, to := range h.early {
		if to == at {
			nc.SetReadDeadline(time.Unix(1, 0)) // see await
		}
	}
	return true
}

// leave gives l no more connections.
func (h *hub) leave(l *listener) {
	h.mu.Lock()
	defer h.mu.Unlock()
	at := l.place()
	delete(h.open, at)
	h.left[at] = true
	h.leaving = append(h.leaving, at)
	if len(h.leaving) > maxLeft {
		delete(h.left, h.leaving[0])
		h.leaving = h.leaving[1:]
	}
}

// accept takes connections as fast as they come, so that the kernel's queue always has room for members.
func (h *hub) accept() {
	for {
		nc, err := h.l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of descriptors, or the peer is gone already
			h.turn(h.l.Addr(), fmt.Errorf("accept: %w", err))
			select {
			case <-time.After(50 * time.Millisecond):
				continue
			case <-h.quit:
				return
			}
		}
		v, gone := h.door.Add(nc)
		if gone != nil {
			gone.Close()
			h.turn(gone.RemoteAddr(), errors.New("others needed its place in the handshake"))
		}
		h.all.Go(func() { h.greet(v) })
	}
}

// greet lets one connection prove itself, and hands it to the rank that it is for or closes it.
func (h *hub) greet(v *connlimit.PendingConn) {
	nc := v.Conn
	if !h.hold(nc) {
		nc.Close()
		return
	}
	hello, err := h.handshake(v)
	stayed := h.door.Done(v, err == nil)
	if err == nil {
		err = h.pass(nc, hello)
	}
	h.drop(nc)
	if err != nil {
		nc.Close()
		if stayed && !hungUp(err) {
			h.turn(nc.RemoteAddr(), err)
		}
	}
}

// hold has nc closed with the hub, and says whether that is still open.
func (h *hub) hold(nc net.Conn) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-h.quit:
		return false
	default:
		h.held[nc] = true
		return true
	}
}

func (h *hub) drop(nc net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.held, nc)
}

// hungUp says that the other end has closed the connection: it has found a better way, or this
// hub has closed.
func hungUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// handshake reads nothing but fixed-size messages.
func (h *hub) handshake(v *connlimit.PendingConn) (hello wire.Hello, err error) {
	v.SetDeadline(time.Now().Add(handshakeTimeout))
	if err := auth.Server(v, h.cfg.Purpose, []byte(h.key.token)); err != nil {
		return hello, err
	}
	if _, err := v.Write(binary.LittleEndian.AppendUint64(nil, h.number)); err != nil {
		return hello, err
	}
	var b [wire.HelloSize]byte
	if err := readFull(v, b[:]); err != nil {
		return hello, err
	}
	if hello, err = wire.ParseHello(b[:]); err != nil {
		return hello, err
	}
	return hello, v.SetDeadline(time.Time{})
}

// pass gives a connection that has proved itself to the rank that it is for, or tells it why not.
func (h *hub) pass(nc net.Conn, hello wire.Hello) error {
	l, err := h.await(nc, place{hello.Job, int(hello.To)})
	if err != nil {
		return err
	}
	v := wire.ListenerClosed
	if l != nil {
		v, err = l.take(nc, hello)
	}
	if err == nil && v != wire.Accepted {
		nc.Write([]byte{byte(v)})
		err = fmt.Errorf("rank %d of job %#x dialed rank %d, but %v", hello.From, hello.Job, hello.To, v)
	}
	return err
}

// await finds the listener of the rank that nc is for, nil if that listens no more. It waits for one to
// come as long as the dialer does, which says nothing meanwhile: reading from it notices its end, and
// enter interrupts that.
func (h *hub) await(nc net.Conn, to place) (*listener, error) {
	for {
		if l, known, err := h.find(nc, to); known || err != nil {
			return l, err
		}
		var b [1]byte
		n, err := nc.Read(b[:])
		h.mu.Lock()
		delete(h.early, nc)
		h.mu.Unlock()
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

// find returns the listener of a rank, nil if that listens no more. If it is not known yet, nc is listed
// among those that wait for it.
func (h *hub) find(nc net.Conn, to place) (l *listener, known bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	l = h.open[to]
	switch {
	case l != nil || h.left[to]:
		return l, true, nil
	case len(h.early) >= maxEarly:
		return nil, false, fmt.Errorf("%d connections wait for groups that are not open here", maxEarly)
	}
	h.early[nc] = to
	return nil, false, nil
}

// turn logs that a connection was turned away. While the hub closes that is no fault of others.
func (h *hub) turn(from net.Addr, reason error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, l := range h.open { // any will do
		h.turned.Record(l.t.log, h.cfg.Name+": connection refused", from, reason)
		return
	}
}
