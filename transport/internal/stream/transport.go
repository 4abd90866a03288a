//go:build unix

package stream

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/balance"
)

// Config adapts a Transport to a socket type. Name and Purpose are required; the hooks may be nil.
type Config struct {
	// Name identifies the transport in errors and logs.
	Name string
	// Purpose is the domain separator for authentication. It keeps a handshake for one protocol
	// from being valid for another.
	Purpose string
	// SetOptions sets socket options on a new connection. fd and nc refer to the same socket.
	SetOptions func(fd int, nc net.Conn, peerTimeout time.Duration)
	// BeforeClose is called just before the socket of a connection is closed.
	BeforeClose func(fd int)
	// AckState returns the state of a socket. If it is nil, stall detection is disabled.
	AckState func(fd int) AckState
	// Hurry shortens the pauses between retransmissions if on is set and the kernel allows it, and otherwise
	// restores them. While they are short, the stall check looks at the socket every 1/16 of the peer timeout.
	// Hurry must be set if AckState can report Retransmitting.
	Hurry func(fd int, on bool)
	// Probe waits until the host of addr accepts or refuses a connection, or ctx is done. It must be set if
	// AckState is.
	Probe func(ctx context.Context, addr string) ProbeResult
	// Acks tells Flush what has been delivered. If it is nil, Flush does nothing.
	Acks Acks
	// Backlog returns the bytes in a socket that the peer has yet to acknowledge, or 0 if the kernel does not tell. If
	// it is nil, every connection has a single socket.
	Backlog func(fd int) int
	// Path describes the network behind a socket. It must be set if Backlog is.
	Path func(fd int) balance.Path
	// SetSendBuffer limits the unacknowledged bytes that a socket accepts, as far as the kernel allows. With 0
	// bytes, the kernel chooses the limit again. It must be set if Backlog is.
	SetSendBuffer func(fd, bytes int)
	// Networks is the number of networks over which a connection to another host spreads its sockets. 0 means 1.
	Networks int
	// CheckPeer can reject a connection after authentication. It is called for every incoming connection, and for
	// outgoing ones that carry a call of the control channel (see call.go).
	CheckPeer func(nc net.Conn, peer transport.Peer) error
	// Divert receives authenticated connections with indexes from FirstDivertedIndex up, which bypass
	// Accept. It returns true to take ownership of nc and false to reject it.
	Divert func(nc net.Conn, peer transport.Peer) (ok bool)
	// OpenPipe returns the Pipe of a new connection. fd and nc refer to the same socket; the pipe may
	// use fd until it is closed. Only the dialer may wait for its peer.
	OpenPipe func(nc net.Conn, fd int, dialer bool) (Pipe, error)
}

// FirstDivertedIndex is the lowest index whose connections go to Config.Divert.
const FirstDivertedIndex = 1 << 30

// Transport holds the connections of one rank. It implements transport.Transport except for Listen and Dial.
// One goroutine, the owner, posts, polls and waits, with the help of the workers. Other goroutines may only
// connect, and call Close and Wake.
//
// If both are needed, waiter.sleep is locked before mu.
type Transport struct {
	cfg Config
	id  transport.Identity
	log *slog.Logger

	opened     time.Time
	handshakes sync.WaitGroup // the goroutines that add sockets

	// mu guards this group of fields and all connections. It is never held during a sleep.
	// The owner holds it while it polls, because an abort may close the transport from any goroutine.
	mu       sync.Mutex
	conns    []*conn
	sockets  []*socket // of conns
	senders  []*conn   // connections that may have sends, in the order in which they got one; only the owner changes it
	done     transport.CompletionQueue
	closed   bool
	killed   bool      // Kill has been called
	flushing bool      // Flush has been called
	listener *listener // closed with the transport
	workers  workers
	sampler  sampler

	lostSends fifo.Queue[error] // errors of completed sends, which Poll has yet to return; see failPeer

	fixedSockets    int   // see SetSockets; 0 if the connections decide
	addedSockets    int   // the reserved slots of all connections
	warnedOfSockets bool  // see noteSocketFailure
	bytes           int64 // of all completed requests

	batches         []*batch      // a pool of unused batches; each goroutine that writes needs its own
	unexpectedBytes int           // the sum over all connections
	discardBuf      [4 << 10]byte // see discardInput

	spinner    spinwait.Spinner
	budget     spinBudget     // guarded by mu; applies only if remote is set
	remote     atomic.Bool    // some connection leaves this host
	host       transport.Host // see SetHost
	waiter     waiter
	stallTimer stallTimer
	woken      atomic.Bool // set by Wake, and cleared by the Wait that it ends

	onCall atomic.Pointer[func(request []byte) []byte]
}

// Open returns a Transport without connections. File descriptors are opened on demand.
func Open(cfg Config, id transport.Identity) *Transport {
	if id.Logger == nil {
		id.Logger = slog.New(slog.DiscardHandler)
	}
	if id.PeerTimeout == 0 {
		id.PeerTimeout = transport.DefaultPeerTimeout
	}

	t := &Transport{cfg: cfg, id: id, log: id.Logger, opened: time.Now()}
	t.spinner = spinwait.Spinner{
		MaxSpin:       extension.SpinDuration,
		MaxIdleYields: 8,
		OnContention:  t.MoveToHomeCPU,
	}
	t.workers.unpark.L = &t.mu
	t.waiter.ctxWatcher.Wake = t.Wake
	t.waiter.releaseSpinwait = spinwait.Retain()
	return t
}

// SetHost implements [extension.HostSetter].
func (t *Transport) SetHost(h transport.Host) {
	t.host = h
	t.spinner.Oversubscribed = h.Oversubscribed()
	t.spinner.YieldSuffices = h.YieldSuffices
	t.MoveToHomeCPU()
}

// Host returns the argument of SetHost. SetHost may be called after a pipe has opened, so a pipe must not keep
// the result from that time.
func (t *Transport) Host() transport.Host { return t.host }

// Caps returns the capabilities of the transport, which supports host memory only.
func (t *Transport) Caps() transport.Caps {
	return transport.Caps{
		Name:       t.cfg.Name,
		Kinds:      []mem.Kind{mem.Host, mem.Pinned},
		Overlaps:   t.cfg.OpenPipe == nil,
		MaxMessage: wire.MaxPayload,
		QueueDepth: queueDepth,
	}
}

// Poll stores completions in done and returns their number. If no completion is queued, or done is
// empty, it first performs non-blocking I/O on all connections.
//
// A send completes when the kernel has its data, which may later turn out to be undeliverable. If no
// outstanding request can report that, one call of Poll returns a [transport.OpError] with that peer and
// [transport.ErrPeerLost].
func (t *Transport) Poll(done []transport.Completion) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.workers.ownerAsleep = false
	wantsIO := len(done) == 0 || !t.done.Ready()
	if wantsIO && !t.closed {
		t.progress()
	}
	if t.lostSends.Len() > 0 && !t.done.Ready() {
		return 0, t.lostSends.Take(0)
	}
	return t.done.Take(done), nil
}

// progress performs non-blocking I/O on all connections. It reports whether a pipe or a shared queue (see
// workers.go) advanced. The caller must hold t.mu, which progress releases while it does I/O for a shared
// queue.
func (t *Transport) progress() (advanced bool) {
	t.notePoll()
	t.sampleIfDue()
	t.progressSenders()

	for _, c := range t.conns {
		if c.pipe != nil {
			if c.busy() {
				pipeAdvanced := c.progressPipe()
				advanced = advanced || pipeAdvanced
			}
			continue
		}

		if c.recvs.Len() > 0 {
			for _, s := range c.sockets {
				if !s.receivesInTurns() {
					s.progressRecvs()
				}
			}
		}
	}

	if t.workers.limit > 0 {
		sharedAdvanced := t.serveShared()
		advanced = advanced || sharedAdvanced
	}
	return advanced
}

// progressSenders writes to the connections in the order in which their sends were posted, so the data also
// leaves the host in that order. Plans rely on this: each rank begins with a different receiver, so that not
// all send to the same host at once.
func (t *Transport) progressSenders() {
	remaining := t.senders[:0]
	for _, c := range t.senders {
		c.dispatchSends()
		for _, s := range c.sockets {
			if !s.sendsInTurns() {
				s.progressSends()
			}
		}

		c.isSender = c.sends.Len() > 0
		if c.isSender {
			remaining = append(remaining, c)
		}
	}
	clear(t.senders[len(remaining):])
	t.senders = remaining
}

// Wake makes the current or next Wait return.
func (t *Transport) Wake() {
	t.woken.Store(true)
	t.waiter.wake()
}

// Close stops listening and closes all connections gracefully.
func (t *Transport) Close() error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return nil
	}
	t.closed = true
	l := t.listener
	t.mu.Unlock()

	if l != nil {
		l.Close() // locks t.mu
	}

	// The owner may be asleep. Wait until poll(2) no longer uses the descriptors, whose numbers
	// could be reused as soon as they are closed.
	t.Wake()
	t.waiter.close()
	t.stopWorkers()

	t.closeConns() // interrupts the handshakes
	t.handshakes.Wait()
	return nil
}

// closeConns closes all connections, and stops the timers that watch them.
func (t *Transport) closeConns() {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, timer := range []*time.Timer{t.stallTimer.timer, t.sampler.timer} {
		if timer != nil {
			timer.Stop()
		}
	}
	for len(t.conns) > 0 {
		t.conns[0].closeLocked() // removes it from t.conns
	}
}

// Kill simulates a process crash for tests by closing all sockets without a Bye frame. It must not
// be called concurrently with other methods.
func (t *Transport) Kill() {
	t.mu.Lock()
	t.killed = true
	l := t.listener
	t.mu.Unlock()
	if l != nil {
		l.shutdown(func(in incomingConn) { in.Close() })
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.conns {
		c.release(nil)
		c.err = t.OpError("use", c.peer.Rank, transport.ErrClosed)
	}
}

// checkPeer calls Config.CheckPeer, if it is set.
func (t *Transport) checkPeer(nc net.Conn, peer transport.Peer) error {
	if t.cfg.CheckPeer == nil {
		return nil
	}
	return t.cfg.CheckPeer(nc, peer)
}

// addConn adds c to the transport. If the transport is closed, it closes c and returns an error.
func (t *Transport) addConn(c *conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.closed {
		c.closeLocked()
		return t.OpError("connect", c.peer.Rank, transport.ErrClosed)
	}

	t.conns = append(t.conns, c)
	t.addSocket(c.first)
	const usualRequests = 64 // per connection; the queue grows if there are more
	t.done.Reserve(len(t.conns) * usualRequests)
	return nil
}

// addSocket starts to serve a socket of one of t.conns. The caller must hold t.mu.
func (t *Transport) addSocket(s *socket) {
	t.sockets = append(t.sockets, s)
	if s.owesReceipt && t.cfg.Acks != nil {
		s.receiptTimer = time.AfterFunc(receiptInterval, s.sendReceipt)
	}
}

// setListener records l so that Close closes it. A transport has at most one listener.
func (t *Transport) setListener(l *listener) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	switch {
	case t.closed:
		return transport.ErrClosed
	case t.listener != nil:
		return fmt.Errorf("%w: already listening", transport.ErrInvalid)
	}
	t.listener = l
	return nil
}

// clearListener forgets l, unless setListener has rejected it.
func (t *Transport) clearListener(l *listener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.listener == l {
		t.listener = nil
	}
}

// OpError wraps err in a transport.OpError. peer is -1 if no peer is involved.
func (t *Transport) OpError(op string, peer int, err error) error {
	return &transport.OpError{Transport: t.cfg.Name, Op: op, Peer: peer, Err: err}
}

// Identity returns the identity passed to Open, with defaults for PeerTimeout and Logger.
func (t *Transport) Identity() transport.Identity { return t.id }

// ended reports whether Close or Kill has been called.
func (t *Transport) ended() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.closed || t.killed
}
