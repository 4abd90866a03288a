package transporttest

import (
	"context"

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

// faulty replaces request IDs with slot indexes and buffers completions before returning them.
type faulty struct {
	transport.Transport
	faults Faults
	depth  int

	posts, polls, waits, completed int

	slots    []slot   // outstanding requests, indexed by their replacement ID
	free     []uint64 // unused slots
	held     []held   // oldest first
	skipWait bool     // the next Wait returns immediately
	batch    [16]transport.Completion
}

// slot is an outstanding request.
type slot struct {
	conn  *faultyConn
	queue int
	id    uint64 // the original request ID
}

// held is a delayed completion.
type held struct {
	transport.Completion
	slot
	due int // value of faulty.polls from which it may be returned
}

// Unwrap returns the wrapped transport.
func (f *faulty) Unwrap() transport.Transport { return f.Transport }

func (f *faulty) Listen(ctx context.Context) (transport.Listener, error) {
	l, err := f.Transport.Listen(ctx)
	if err != nil {
		return nil, err
	}
	return &faultyListener{l, f}, nil
}

func (f *faulty) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	c, err := f.Transport.Dial(ctx, addr, peer)
	if err != nil {
		return nil, err
	}
	return &faultyConn{Conn: c, f: f}, nil
}

func (f *faulty) Poll(done []transport.Completion) (int, error) {
	f.polls++
	n, err := f.Transport.Poll(f.batch[:])
	for _, c := range f.batch[:n] {
		f.hold(c)
	}
	if len(f.held) == 0 {
		return 0, err
	}
	return f.deliver(done), nil
}

// hold buffers a completion of the wrapped transport.
func (f *faulty) hold(c transport.Completion) {
	s := f.slots[c.ID]
	f.slots[c.ID] = slot{}
	f.free = append(f.free, c.ID)
	c.ID = s.id
	f.completed++
	if f.completed == f.faults.LosePeerAt {
		s.conn.lost = true
		s.conn.Conn.Close() // flushes the outstanding requests
	}
	if s.conn.lost {
		c.N, c.Err = 0, s.conn.error(s.queue, transport.ErrPeerLost)
	}
	f.held = append(f.held, held{c, s, f.polls + f.faults.HoldPolls})
}

// deliver moves the completions that are due into done.
func (f *faulty) deliver(done []transport.Completion) int {
	if f.faults.OneAtATime && len(done) > 1 {
		done = done[:1]
	}
	n := 0
	for n < len(done) && n < len(f.held) && f.held[n].due <= f.polls {
		h := f.held[n]
		h.conn.outstanding[h.queue]--
		done[n] = h.Completion
		n++
	}
	f.held = f.held[:copy(f.held, f.held[n:])]
	return n
}

func (f *faulty) Wait(ctx context.Context) error {
	f.waits++
	every := f.faults.SpuriousWaitEvery
	spurious := every > 0 && f.waits%every == 0
	if skipWait := f.skipWait; skipWait || spurious || len(f.held) > 0 {
		f.skipWait = false
		return ctx.Err()
	}
	return f.Transport.Wait(ctx)
}

// allocSlot stores s and returns its index.
func (f *faulty) allocSlot(s slot) uint64 {
	if len(f.free) == 0 {
		f.slots = append(f.slots, s)
		return uint64(len(f.slots) - 1)
	}
	id := f.free[len(f.free)-1]
	f.free = f.free[:len(f.free)-1]
	f.slots[id] = s
	return id
}

// faultyConn is a connection of a faulty transport.
type faultyConn struct {
	transport.Conn
	f           *faulty
	lost        bool
	outstanding [2]int // indexed by sends and recvs
}

// The two queues of a faultyConn.
const (
	sends = iota
	recvs
)

func (c *faultyConn) PostSend(req transport.Request) error {
	return c.post(sends, c.Conn.PostSend, req)
}

func (c *faultyConn) PostRecv(req transport.Request) error {
	return c.post(recvs, c.Conn.PostRecv, req)
}

func (c *faultyConn) post(queue int, post func(transport.Request) error, req transport.Request) error {
	f := c.f
	f.posts++
	if every := f.faults.QueueFullEvery; every > 0 && f.posts%every == 0 {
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
	id := f.allocSlot(slot{c, queue, req.ID})
	req.ID = id
	if err := post(req); err != nil {
		f.free = append(f.free, id)
		return err
	}
	c.outstanding[queue]++
	return nil
}

func (c *faultyConn) error(queue int, cause error) error {
	op := [2]string{sends: "send", recvs: "recv"}[queue]
	return &transport.OpError{Transport: c.f.Caps().Name, Op: op, Peer: c.Peer().Rank, Err: cause}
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
	return &faultyConn{Conn: c, f: l.f}, nil
}
