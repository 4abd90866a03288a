package transporttest

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/transport"
)

// Faults selects the faults that [Faulty] injects. The zero value injects none.
//
// HoldPolls, OneAtATime and SpuriousWaitEvery stay within the transport contract.
type Faults struct {
	// HoldPolls delays every completion by this many calls to Poll.
	HoldPolls int
	// OneAtATime makes Poll return no more than one completion.
	OneAtATime bool
	// SpuriousWaitEvery, if positive, makes every nth Wait return immediately.
	SpuriousWaitEvery int
	// QueueFullEvery, if positive, rejects every nth post with ErrQueueFull, counting sends and
	// receives together. The next Wait returns immediately, since no request may be outstanding.
	QueueFullEvery int
	// LosePeerAt, if positive, makes the nth completion and all later ones on its connection fail
	// with ErrPeerLost. The peer sees a graceful close.
	LosePeerAt int
}

// Faulty returns a transport that wraps tr and injects faults. It takes ownership of tr and has a
// method Unwrap() transport.Transport that returns it.
func Faulty(tr transport.Transport, faults Faults) transport.Transport {
	return &faulty{Transport: tr, faults: faults, depth: tr.Caps().QueueDepth}
}

// faulty delays and alters the completions of the transport that it wraps. A request passes through
// three places:
//
//	post --> entries --- the wrapped Poll returns it ---> held --- it is due ---> the caller's Poll
//
// The wrapped transport gets the index of the entry as the request's ID, so that a completion leads
// back to its connection and queue.
type faulty struct {
	transport.Transport
	faults Faults
	depth  int // Caps.QueueDepth

	posts, polls, waits, completed int // counts so far, which trigger the faults

	entries  []entry  // outstanding requests, indexed by their replacement ID
	free     []uint64 // unused entries
	held     []held   // oldest first
	skipWait bool     // the next Wait returns immediately
	batch    [16]transport.Completion
}

// entry is an outstanding request.
type entry struct {
	conn  *faultyConn
	queue int    // sendQueue or recvQueue
	id    uint64 // the original request ID
}

// held is a delayed completion.
type held struct {
	transport.Completion
	entry
	due int // value of faulty.polls from which it may be returned
}

// Unwrap returns the wrapped transport.
func (f *faulty) Unwrap() transport.Transport { return f.Transport }

// Flush implements [transport.Flusher].
func (f *faulty) Flush(ctx context.Context) error { return transport.Flush(ctx, f.Transport) }

func (f *faulty) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := f.Transport.Listen(ctx)
	if err != nil {
		return nil, err
	}
	return &faultyListener{Listener: l, f: f}, nil
}

func (f *faulty) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	c, err := f.Transport.Dial(ctx, addr, peer)
	if err != nil {
		return nil, err
	}
	return f.wrap(c), nil
}

func (f *faulty) Poll(done []transport.Completion) (int, error) {
	f.polls++
	n, err := f.Transport.Poll(f.batch[:])
	for _, c := range f.batch[:n] {
		f.hold(c)
	}

	if len(f.held) == 0 {
		return 0, err // an error such as ErrClosed must follow the held completions
	}
	return f.deliver(done), nil
}

// hold buffers a completion of the wrapped transport.
func (f *faulty) hold(c transport.Completion) {
	s := f.entries[c.ID]
	f.entries[c.ID] = entry{}
	f.free = append(f.free, c.ID)
	c.ID = s.id

	f.completed++
	if f.completed == f.faults.LosePeerAt {
		s.conn.lost = true
		s.conn.Conn.Close() // flushes the outstanding requests
	}
	if s.conn.lost {
		c.N = 0
		c.Err = s.conn.error(s.queue, transport.ErrPeerLost)
	}

	f.held = append(f.held, held{Completion: c, entry: s, due: f.polls + f.faults.HoldPolls})
}

// deliver moves the completions that are due into done.
func (f *faulty) deliver(done []transport.Completion) int {
	if f.faults.OneAtATime && len(done) > 1 {
		done = done[:1]
	}

	limit := min(len(done), len(f.held))
	n := 0
	for n < limit && f.held[n].due <= f.polls {
		h := f.held[n]
		h.conn.outstanding[h.queue]--
		done[n] = h.Completion
		n++
	}

	remaining := copy(f.held, f.held[n:]) // in place, so that hold does not allocate
	f.held = f.held[:remaining]
	return n
}

func (f *faulty) Wait(ctx context.Context) error {
	f.waits++
	spurious := isNth(f.waits, f.faults.SpuriousWaitEvery)
	holding := len(f.held) > 0 // only Poll releases these; the wrapped Wait knows nothing of them
	if f.skipWait || spurious || holding {
		f.skipWait = false
		return ctx.Err()
	}
	return f.Transport.Wait(ctx)
}

// allocEntry stores s and returns its index.
func (f *faulty) allocEntry(s entry) uint64 {
	if len(f.free) == 0 {
		f.entries = append(f.entries, s)
		return uint64(len(f.entries) - 1)
	}

	id := f.free[len(f.free)-1]
	f.free = f.free[:len(f.free)-1]
	f.entries[id] = s
	return id
}

// isNth reports whether a fault that recurs every nth time is due at count. It never is if n <= 0.
func isNth(count, n int) bool {
	return n > 0 && count%n == 0
}

// faultyConn is a connection of a faulty transport.
type faultyConn struct {
	transport.Conn
	f           *faulty
	lost        bool   // Faults.LosePeerAt has hit this connection
	outstanding [2]int // by queue: posted and not yet delivered
}

// wrap returns c as a faultyConn, which is a GPUDirectConn if c is.
func (f *faulty) wrap(c transport.Conn) transport.Conn {
	wrapped := &faultyConn{Conn: c, f: f}
	if direct, ok := c.(extension.GPUDirectConn); ok {
		return faultyDirectConn{wrapped, direct}
	}
	return wrapped
}

type faultyDirectConn struct {
	*faultyConn
	extension.GPUDirectConn
}

// The two queues of a faultyConn.
const (
	sendQueue = iota
	recvQueue
)

var queueNames = [2]string{sendQueue: "send", recvQueue: "recv"}

func (c *faultyConn) PostSend(req transport.Request) error {
	return c.post(sendQueue, c.Conn.PostSend, req)
}

func (c *faultyConn) PostRecv(req transport.Request) error {
	return c.post(recvQueue, c.Conn.PostRecv, req)
}

func (c *faultyConn) post(queue int, post func(transport.Request) error, req transport.Request) error {
	f := c.f
	f.posts++
	if isNth(f.posts, f.faults.QueueFullEvery) {
		f.skipWait = true
		return c.error(queue, transport.ErrQueueFull)
	}
	if c.lost {
		return c.error(queue, transport.ErrPeerLost)
	}
	// The wrapped transport no longer counts held requests, so enforce the queue depth here.
	if c.outstanding[queue] == f.depth {
		return c.error(queue, transport.ErrQueueFull)
	}

	index := f.allocEntry(entry{conn: c, queue: queue, id: req.ID})
	req.ID = index
	if err := post(req); err != nil {
		f.free = append(f.free, index)
		return err
	}
	c.outstanding[queue]++
	return nil
}

// error returns the error that the wrapped transport would report for cause.
func (c *faultyConn) error(queue int, cause error) error {
	return &transport.OpError{
		Transport: c.f.Caps().Name,
		Op:        queueNames[queue],
		Peer:      c.Peer().Rank,
		Err:       cause,
	}
}

// faultyListener wraps each accepted connection in a faultyConn.
type faultyListener struct {
	transport.Listener
	f *faulty
}

func (l *faultyListener) Accept(ctx context.Context) (transport.Conn, error) {
	c, err := l.Listener.Accept(ctx)
	if err != nil {
		return nil, err
	}
	return l.f.wrap(c), nil
}
