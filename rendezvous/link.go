package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// errRetry indicates that a request was interrupted. client.retry repeats it or reports the cause.
var errRetry = errors.New("request interrupted")

// link multiplexes a client's requests over one connection.
type link struct {
	conn     net.Conn
	ctx      context.Context // its cause is the first failure
	cancel   context.CancelCauseFunc
	done     chan struct{}  // closed once the client has detached the link
	wake     chan struct{}  // signals the writer
	received *atomic.Uint64 // see client

	inResponse bool // the reader is in the middle of a response

	mu       sync.Mutex
	lastRead time.Time
	unsent   []byte
	lastID   uint32
	streams  map[uint32]*stream
}

// stream holds the responses to one request. It is guarded by the link's lock.
type stream struct {
	id      uint32
	wake    chan struct{}
	partial []*entry
	queue   []response
	size    int // bytes received since the queue was last empty
}

func newLink(conn net.Conn, received *atomic.Uint64) *link {
	ctx, cancel := context.WithCancelCause(context.Background())
	return &link{
		conn: conn, ctx: ctx, cancel: cancel, received: received,
		done: make(chan struct{}), wake: make(chan struct{}, 1), streams: make(map[uint32]*stream),
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func (l *link) fail(err error) {
	l.cancel(err)
	l.conn.Close()
}

// Read reads from the connection and records that the server is responsive.
func (l *link) Read(p []byte) (int, error) {
	n, err := l.conn.Read(p)
	if n > 0 {
		if l.inResponse {
			l.received.Add(1)
		}
		l.mu.Lock()
		l.lastRead = time.Now()
		l.mu.Unlock()
	}
	return n, err
}

// receivedRecently reports whether a round trip to test the connection would be redundant.
func (l *link) receivedRecently() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Since(l.lastRead) < 100*time.Millisecond
}

// send queues a copy of the frames without blocking.
func (l *link) send(frames ...frame) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range frames {
		l.unsent = f.appendTo(l.unsent)
	}
	signal(l.wake)
}

// writeLoop writes queued frames. It leaves errors to the reader, which may have a final frame to
// read first.
func (l *link) writeLoop() {
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-l.wake:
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

// open assigns an ID to a request and sends it. The caller must release the stream.
func (l *link) open(request ...frame) *stream {
	l.mu.Lock()
	for l.lastID++; l.lastID == 0 || l.streams[l.lastID] != nil; {
		l.lastID++
	}
	s := &stream{id: l.lastID, wake: make(chan struct{}, 1)}
	l.streams[s.id] = s
	l.mu.Unlock()
	request[len(request)-1].id = s.id
	l.send(request...)
	return s
}

func (l *link) release(s *stream) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.streams, s.id)
}

// deliver adds a frame to its stream. It releases the stream of a watcher that has fallen too far
// behind, which then resumes as it does after a reconnect.
func (l *link) deliver(f frame) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch s := l.streams[f.id]; {
	case s == nil:
	case len(s.queue) > 0 && s.size > maxHistory:
		delete(l.streams, s.id)
	case f.op == opPut || f.op == opDelete:
		e := &entry{KeyValue{f.key, f.value, f.number, f.lease}, f.op == opDelete}
		s.partial, s.size = append(s.partial, e), s.size+e.footprint()
	default:
		s.queue, s.partial = append(s.queue, response{s.partial, f}), nil
		signal(s.wake)
	}
}

// receive returns the next response, even if the connection has since ended, or else errRetry.
func (l *link) receive(ctx context.Context, s *stream) (r response, err error) {
	for {
		l.mu.Lock()
		ended := isDone(l.done) || l.streams[s.id] != s
		if len(s.queue) > 0 {
			if r, s.queue = s.queue[0], s.queue[1:]; len(s.queue) == 0 {
				s.queue, s.size = nil, 0
			}
		}
		l.mu.Unlock()
		switch {
		case r.op == opExpired:
			return r, ErrLeaseExpired
		case r.op == opTooLarge:
			return r, fmt.Errorf("%w: %s", ErrTooLarge, sanitize(string(r.value)))
		case r.op != 0:
			return r, nil
		case ended || ctx.Err() != nil:
			return r, errRetry
		}
		select {
		case <-s.wake:
		case <-l.done:
		case <-ctx.Done():
		}
	}
}

func (l *link) roundTrip(ctx context.Context, request ...frame) (response, error) {
	s := l.open(request...)
	defer l.release(s)
	return l.receive(ctx, s)
}
