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

// link multiplexes a client's requests over one connection. Callers queue frames for the writer
// (writeLoop), and the reader (client.readLoop) queues responses in their streams.
//
//	open --fail: cancels ctx--> failed --client.detach: closes done--> detached
//
// Any goroutine may fail the link. The reader detaches it after delivering its last frame, so
// callers wait for done rather than ctx, and miss no response.
type link struct {
	conn        net.Conn
	server      hello           // a restarted server is another process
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
// the link's lock.
type stream struct {
	id      uint32
	wake    chan struct{} // signals that queue has grown
	partial []*entry      // of the response that is arriving
	queue   []response
	size    int // bytes received since the queue was last empty
}

func newLink(conn net.Conn, server hello, signsOfLife *atomic.Uint64) *link {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &link{
		conn:        conn,
		server:      server,
		ctx:         ctx,
		cancel:      cancel,
		done:        make(chan struct{}),
		wakeWriter:  make(chan struct{}, 1),
		signsOfLife: signsOfLife,
		streams:     make(map[uint32]*stream),
	}
}

// fail stops the reader and the writer.
func (l *link) fail(err error) {
	l.cancel(err) // first, so that the cause is not the reader's error from the closed connection
	l.conn.Close()
}

// Read reads from the connection and records that the server is responsive.
func (l *link) Read(p []byte) (int, error) {
	n, err := l.conn.Read(p)
	if n == 0 {
		return 0, err
	}

	if l.inResponse {
		l.signsOfLife.Add(1) // the answer to a renewal may be queued behind a long response
	}
	l.mu.Lock()
	l.lastRead = time.Now()
	l.mu.Unlock()
	return n, err
}

// receivedRecently reports whether a round trip to test the connection would be redundant.
func (l *link) receivedRecently() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.lastRead) < recentInterval
}

// send queues a copy of the frames without blocking. They stay contiguous, as the frames of a
// transaction must.
func (l *link) send(frames ...frame) {
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, f := range frames {
		l.unsent = f.appendTo(l.unsent)
	}
	signal(l.wakeWriter)
}

// writeLoop writes queued frames. It leaves errors to the reader, which may have a final frame to
// read first.
func (l *link) writeLoop() {
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-l.wakeWriter:
		}

		l.mu.Lock()
		b := l.unsent
		l.unsent = nil
		l.mu.Unlock()

		if _, err := l.conn.Write(b); err != nil {
			return
		}
	}
}

// roundTrip sends a request that has a single response, and waits for it.
func (l *link) roundTrip(ctx context.Context, request ...frame) (response, error) {
	s := l.open(request...)
	defer l.release(s)
	return l.receive(ctx, s)
}

// open assigns an ID to a request and sends it. The caller must release the stream.
func (l *link) open(request ...frame) *stream {
	s := l.newStream()
	request[len(request)-1].id = s.id // the server answers only the last frame
	l.send(request...)
	return s
}

func (l *link) newStream() *stream {
	l.mu.Lock()
	defer l.mu.Unlock()

	// After the counter has wrapped around, skip 0 and the IDs of long-lived watches.
	l.lastID++
	for l.lastID == 0 || l.streams[l.lastID] != nil {
		l.lastID++
	}

	s := &stream{id: l.lastID, wake: make(chan struct{}, 1)}
	l.streams[s.id] = s
	return s
}

// release discards all further responses for s.
func (l *link) release(s *stream) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.streams, s.id)
}

// deliver adds a frame to its stream. It never waits, so a slow watcher delays no other request.
func (l *link) deliver(f frame) {
	l.mu.Lock()
	defer l.mu.Unlock()

	s := l.streams[f.id]
	if s == nil {
		return // released
	}
	if tooFarBehind := len(s.queue) > 0 && s.size > maxHistory; tooFarBehind {
		// The watcher drains its queue, gets errRetry, and resumes as it does after a reconnect.
		delete(l.streams, s.id)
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
func (l *link) receive(ctx context.Context, s *stream) (response, error) {
	for {
		l.mu.Lock()
		abandoned := l.streams[s.id] != s // by deliver, because the caller is too far behind
		ended := abandoned || isDone(l.done)
		r, found := s.pop()
		l.mu.Unlock()

		if found {
			return r, r.err()
		}
		if ended || ctx.Err() != nil {
			return response{}, errRetry
		}

		select {
		case <-s.wake:
		case <-l.done:
		case <-ctx.Done():
		}
	}
}

// pop removes the oldest response, if there is one. The caller holds the link's lock.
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
