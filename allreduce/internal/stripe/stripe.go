// Package stripe makes several connections to a peer look like one, so that a transport can work on the
// parts of a large message in parallel (docs/adr/tcp.md).
//
// A request is divided into equal parts of at least minPart bytes, and part i travels on connection i. Both
// ends divide by the length of their own request. Unlike in package transport, a receive of 2×minPart bytes or
// more must therefore have exactly the length of its send.
package stripe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sort"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/fifo"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// minPart is the smallest number of bytes that is worth a connection of its own.
	minPart = 128 << 10
	// indexStep separates the indexes of the connections that carry the parts: part i uses index
	// i×indexStep. The caller may use the indexes from 1 to indexStep-1 for ordinary connections.
	indexStep = 16
)

// Transport stripes the connections with index 0 of another transport.
type Transport struct {
	transport.Transport
	width func(rank int) int
	depth int // Caps.QueueDepth

	conns []*conn // by rank; set before Dial or Accept returns the connection
	parts [32]transport.Completion
	done  transport.CompletionQueue
}

// New wraps tr and its listener, which must not have any connection yet. width returns the number of
// connections to one of the given number of ranks, which must compute the same. With a width of 1, that rank
// need not use this package.
func New(tr transport.Transport, l transport.Listener, ranks int, width func(rank int) int) (*Transport, transport.Listener) {
	t := &Transport{Transport: tr, width: width, depth: tr.Caps().QueueDepth, conns: make([]*conn, ranks)}
	return t, &listener{Listener: l, t: t, early: map[int][]transport.Conn{}}
}

// Dial opens all connections of a striped one. If it fails, those that have opened stay until t is closed.
func (t *Transport) Dial(ctx context.Context, addr string, peer transport.Peer) (transport.Conn, error) {
	if peer.Index != 0 {
		return t.Transport.Dial(ctx, addr, peer)
	}

	// Index 0 comes last, and tells the listener that the others have arrived.
	var further []transport.Conn
	for i := 1; i < t.width(peer.Rank); i++ {
		c, err := t.Transport.Dial(ctx, addr, transport.Peer{Rank: peer.Rank, Index: i * indexStep})
		if err != nil {
			return nil, err
		}
		further = append(further, c)
	}
	first, err := t.Transport.Dial(ctx, addr, peer)
	if err != nil {
		return nil, err
	}
	return t.newConn(first, further), nil
}

// A listener collects the connections of a striped one. Only one goroutine at a time may call Accept.
type listener struct {
	transport.Listener
	t     *Transport
	early map[int][]transport.Conn // by rank: the connections that have arrived ahead of index 0
}

func (l *listener) Accept(ctx context.Context) (transport.Conn, error) {
	for {
		c, err := l.Listener.Accept(ctx)
		if err != nil {
			return nil, err
		}
		from := c.Peer()
		if !isStriped(from) {
			return c, nil
		}

		further := l.early[from.Rank]
		isNew := from.Rank >= 0 && from.Rank < len(l.t.conns) && l.t.conns[from.Rank] == nil
		if !isNew || from.Index != (1+len(further))%l.t.width(from.Rank)*indexStep {
			return nil, fmt.Errorf("%w: unexpected connection from rank %d of the group with index %d",
				transport.ErrProtocol, from.Rank, from.Index)
		}
		if from.Index == 0 {
			delete(l.early, from.Rank)
			return l.t.newConn(c, further), nil
		}
		l.early[from.Rank] = append(further, c)
	}
}

// isStriped reports whether the connection to peer is a part of a striped one.
func isStriped(peer transport.Peer) bool { return peer.Index%indexStep == 0 }

// Poll returns the requests whose parts have all completed.
func (t *Transport) Poll(done []transport.Completion) (int, error) {
	for !t.done.Ready() {
		n, err := t.Transport.Poll(t.parts[:])
		if err != nil {
			return 0, err
		}
		if n == 0 {
			break
		}

		for i := range t.parts[:n] {
			part := &t.parts[i]
			if isStriped(part.Peer) {
				t.conns[part.Peer.Rank].complete(part)
			} else {
				t.done.Add(*part)
			}
		}
	}
	return t.done.Take(done), nil
}

// Wait implements [transport.Transport].
func (t *Transport) Wait(ctx context.Context) error {
	if t.done.Ready() {
		return nil
	}
	return t.Transport.Wait(ctx)
}

// Sleep implements [extension.Sleeper].
func (t *Transport) Sleep(ctx context.Context) error {
	if sleeper, ok := t.Transport.(extension.Sleeper); ok && !t.done.Ready() {
		return sleeper.Sleep(ctx)
	}
	return t.Wait(ctx)
}

// Flush implements [transport.Flusher].
func (t *Transport) Flush(ctx context.Context) error { return transport.Flush(ctx, t.Transport) }

// A conn is a striped connection.
type conn struct {
	t      *Transport
	conns  []transport.Conn
	queues [2]queue // by direction
	err    error    // of the first failed request that has completed
}

// The directions. The ID of a part is twice the number of its request, plus its direction.
const (
	sending = iota
	receiving
)

// A queue holds the requests of one direction that have not completed.
type queue struct {
	fifo.Queue[request]
	posted uint64
	heldUp int // requests without outstanding parts
}

type request struct {
	number uint64
	seq    uint32
	ahead  bool
	result transport.Completion // so far
	parts  int                  // that are outstanding
}

// find returns the index of the request with the given number.
func (q *queue) find(number uint64) int {
	candidates := min(number-q.At(0).number, uint64(q.Len()))
	return sort.Search(int(candidates), func(i int) bool { return q.At(i).number >= number })
}

// mayComplete reports whether the request at index i waits neither for a part nor for an older request.
// Only Ahead lets requests complete out of order, whatever the order of their parts.
func (q *queue) mayComplete(i int) bool {
	r := q.At(i)
	if r.parts > 0 {
		return false
	}
	for j := range i {
		if older := q.At(j); older.seq == r.seq || (!older.ahead && !r.ahead) {
			return false
		}
	}
	return true
}

func (t *Transport) newConn(first transport.Conn, further []transport.Conn) *conn {
	c := &conn{t: t, conns: append([]transport.Conn{first}, further...)}
	t.conns[first.Peer().Rank] = c
	return c
}

func (c *conn) Peer() transport.Peer { return c.conns[0].Peer() }

func (c *conn) PostSend(r transport.Request) error {
	return c.post(sending, transport.Conn.PostSend, r)
}

func (c *conn) PostRecv(r transport.Request) error {
	return c.post(receiving, transport.Conn.PostRecv, r)
}

// post divides r among the connections. Each has at most one part of each request, so its queue has room.
func (c *conn) post(direction uint64, postPart func(transport.Conn, transport.Request) error, r transport.Request) error {
	q := &c.queues[direction]
	if c.err != nil {
		return c.err
	}
	if q.Len() == c.t.depth {
		return transport.ErrQueueFull
	}

	entry := request{number: q.posted, seq: r.Seq, ahead: r.Ahead, result: transport.Completion{ID: r.ID, Peer: c.Peer()}}

	parts := max(1, min(len(c.conns), r.Len/minPart))
	part := r
	part.ID = 2*q.posted + direction
	for i, inner := range c.conns[:parts] {
		part.Len = (r.Off + r.Len - part.Off) / (parts - i)
		err := postPart(inner, part)
		if err != nil && i == 0 {
			return err
		}
		if err != nil { // the earlier parts own the buffer, so the completion has to report it
			entry.result.Err = err
			break
		}
		entry.parts++
		part.Off += part.Len
	}
	*q.Push() = entry
	q.posted++
	return nil
}

// complete records the completion of a part, and completes the requests that it was holding up.
func (c *conn) complete(part *transport.Completion) {
	q := &c.queues[part.ID%2]
	i := q.find(part.ID / 2)
	r := q.At(i)
	r.parts--
	r.result.Seq = part.Seq
	r.result.Tag = part.Tag
	r.result.N += part.N
	r.result.Err = cmp.Or(r.result.Err, part.Err)
	if r.parts > 0 {
		return
	}

	q.heldUp++
	for q.heldUp > 0 && i < q.Len() {
		if !q.mayComplete(i) {
			i++
			continue
		}
		result := q.Take(i).result
		if result.Err != nil {
			c.fail(result.Err)
			result.Err = c.err
		}
		c.t.done.Add(result)
		q.heldUp--
	}
}

// fail makes err the error of all later posts and failures, unless c has failed before.
func (c *conn) fail(err error) {
	if c.err != nil {
		return
	}
	c.err = err

	// The caller may conclude that no buffer is in use anymore. After any other error it aborts instead, and
	// the connections stay open so that the peer does not report their loss before it learns the cause.
	if errors.Is(err, transport.ErrPeerClosed) || errors.Is(err, transport.ErrPeerLost) {
		_ = c.Close() // the peer is gone
	}
}

func (c *conn) Close() error {
	var err error
	for _, inner := range c.conns {
		err = errors.Join(err, inner.Close())
	}
	return err
}
