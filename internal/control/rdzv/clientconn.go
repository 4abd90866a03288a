package rdzv

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// recentInterval is the time after a read during which the connection is assumed to work.
const recentInterval = 100 * time.Millisecond

// errRetry indicates that a request was interrupted. client.retry repeats it or reports the cause.
var errRetry = errors.New("request interrupted")

// clientConn multiplexes a client's requests over one connection. Callers queue frames for the writer
// (writeLoop), and the reader (client.readLoop) queues responses in their streams.
//
//	open --fail: cancels ctx--> failed --client.detach: closes done--> detached
//
// Any goroutine may fail the connection. The reader detaches it after delivering its last frame, so
// callers wait for done rather than ctx, and miss no response.
type clientConn struct {
	conn        net.Conn
	socket      *pulseConn      // underneath conn
	server      hello           // the server on this connection, which after a restart is not the one on the previous
	ctx         context.Context // its cause is the first failure
	cancel      context.CancelCauseFunc
	done        chan struct{}
	wakeWriter  chan struct{}
	signsOfLife *atomic.Uint64 // the client's counter

	inResponse bool // the reader is in the middle of a response; used only by the reader

	mu       sync.Mutex // never held during I/O
	lastRead time.Time
	unsent   []byte
	lastID   uint32
	streams  map[uint32]*stream // by request ID
}

// stream holds the responses to one request: many for a watch, and otherwise one. It is guarded by
// the connection's lock.
type stream struct {
	id      uint32
	wake    chan struct{} // signals that queue has grown
	partial []*entry      // of the response that is arriving
	queue   []response
	size    int // bytes received since the queue was last empty
}

func newClientConn(a attempt, signsOfLife *atomic.Uint64) *clientConn {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &clientConn{
		conn:        a.conn,
		socket:      a.socket,
		server:      a.server,
		ctx:         ctx,
		cancel:      cancel,
		done:        make(chan struct{}),
		wakeWriter:  make(chan struct{}, 1),
		signsOfLife: signsOfLife,
		streams:     make(map[uint32]*stream),
	}
}

// fail stops the reader and the writer.
func (cc *clientConn) fail(err error) {
	cc.cancel(err) // first, so that the cause is not the reader's error from the closed connection
	cc.socket.abandon()
}

// Read reads from the connection and records that the server is responsive.
func (cc *clientConn) Read(p []byte) (int, error) {
	n, err := cc.conn.Read(p)
	if n == 0 {
		return 0, err
	}

	if cc.inResponse {
		cc.signsOfLife.Add(1) // the answer to a renewal may be queued behind a long response
	}
	cc.mu.Lock()
	cc.lastRead = time.Now()
	cc.mu.Unlock()
	return n, err
}

// receivedRecently reports whether a round trip to test the connection would be redundant.
func (cc *clientConn) receivedRecently() bool {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	return time.Since(cc.lastRead) < recentInterval
}

// send queues a copy of the frames without blocking. They stay contiguous, as the frames of a
// transaction must.
func (cc *clientConn) send(frames ...frame) {
	cc.mu.Lock()
	defer cc.mu.Unlock()

	for _, f := range frames {
		cc.unsent = f.appendTo(cc.unsent)
	}
	signal(cc.wakeWriter)
}

// writeLoop writes queued frames. It leaves errors to the reader, which may have a final frame to
// read first.
func (cc *clientConn) writeLoop() {
	for {
		select {
		case <-cc.ctx.Done():
			return
		case <-cc.wakeWriter:
		}

		cc.mu.Lock()
		b := cc.unsent
		cc.unsent = nil
		cc.mu.Unlock()

		if _, err := cc.conn.Write(b); err != nil {
			return
		}
	}
}

// roundTrip sends a request that has a single response, and waits for it.
func (cc *clientConn) roundTrip(ctx context.Context, request ...frame) (response, error) {
	s := cc.open(request...)
	defer cc.release(s)
	return cc.receive(ctx, s)
}

// open assigns an ID to a request and sends it. The caller must release the stream.
func (cc *clientConn) open(request ...frame) *stream {
	s := cc.newStream()
	request[len(request)-1].id = s.id // the server answers only the last frame
	cc.send(request...)
	return s
}

func (cc *clientConn) newStream() *stream {
	cc.mu.Lock()
	defer cc.mu.Unlock()

	// After the counter has wrapped around, skip 0 and the IDs of long-lived watches.
	cc.lastID++
	for cc.lastID == 0 || cc.streams[cc.lastID] != nil {
		cc.lastID++
	}

	s := &stream{id: cc.lastID, wake: make(chan struct{}, 1)}
	cc.streams[s.id] = s
	return s
}

// release discards all further responses for s.
func (cc *clientConn) release(s *stream) {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	delete(cc.streams, s.id)
}

// deliver adds a frame to its stream. It never waits, so a slow watcher delays no other request.
func (cc *clientConn) deliver(f frame) {
	cc.mu.Lock()
	defer cc.mu.Unlock()

	s := cc.streams[f.id]
	if s == nil {
		return // released
	}
	if tooFarBehind := len(s.queue) > 0 && s.size > maxHistory; tooFarBehind {
		// The caller of a watch is not keeping up, so end its stream. It still gets the queued responses, then
		// errRetry, and resumes the watch as it does after a reconnect.
		delete(cc.streams, s.id)
		return
	}

	if f.isEntry() {
		e := &entry{
			KeyValue: KeyValue{Key: f.key, Value: f.value, Revision: f.number, Lease: f.lease},
			deleted:  f.op == opDelete,
		}
		s.partial = append(s.partial, e)
		s.size += e.footprint()
		return
	}
	s.queue = append(s.queue, response{entries: s.partial, frame: f})
	s.partial = nil
	signal(s.wake)
}

// receive returns the next response, even if the connection has since ended, or else errRetry.
func (cc *clientConn) receive(ctx context.Context, s *stream) (response, error) {
	for {
		cc.mu.Lock()
		abandoned := cc.streams[s.id] != s // by deliver, because the caller is too far behind
		ended := abandoned || isDone(cc.done)
		r, found := s.pop()
		cc.mu.Unlock()

		if found {
			return r, r.err()
		}
		if ended || ctx.Err() != nil {
			return response{}, errRetry
		}

		select {
		case <-s.wake:
		case <-cc.done:
		case <-ctx.Done():
		}
	}
}

// pop removes the oldest response, if there is one. The caller holds the connection's lock.
func (s *stream) pop() (response, bool) {
	if len(s.queue) == 0 {
		return response{}, false
	}

	r := s.queue[0]
	s.queue = s.queue[1:]
	if len(s.queue) == 0 {
		s.queue = nil // for the garbage collector
		s.size = 0
	}
	return r, true
}

// signal wakes the receiver of c, which has capacity 1, without blocking.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
