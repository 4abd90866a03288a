package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/p2p"
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Send sends src to rank peer, which must call [Recv] with the same type and length (MPI_Send).
// Messages between two ranks arrive in order; there are no tags. src may be reused when Send
// returns, which can be before or after peer has called Recv.
//
// Sends and receives progress independently of each other and of collectives, including those started
// earlier. Two ranks that both call Send before Recv can deadlock; start the receive first with
// [Group.Start], or use [Batch]. A rank may send to itself. Send then buffers the message if the
// receive has not been started.
func Send[T any](ctx context.Context, g *Group, src []T, peer int) error {
	return transferSlice(ctx, g, sendRequest, src, peer)
}

// SendRequest returns the request that [Send] runs.
func SendRequest[T any](src []T, peer int) Request {
	r := Request{kind: sendRequest, peer: peer}
	setBuffers(&r, nil, src)
	return r
}

// Recv receives the next message from rank peer into dst (MPI_Recv). It returns [ErrMismatch] if the
// message has a different type or length.
func Recv[T any](ctx context.Context, g *Group, dst []T, peer int) error {
	return transferSlice(ctx, g, recvRequest, dst, peer)
}

// transferSlice runs Send or Recv. It builds a Request only to report invalid arguments, because
// that takes a large part of the time of a small message.
func transferSlice[T any](ctx context.Context, g *Group, kind requestKind, x []T, peer int) error {
	datatype := reduce.TypeOf[T]()
	valid := datatype.Size() != 0 && peer >= 0 && peer < g.size
	if !valid {
		r := Request{kind: kind, peer: peer}
		setBuffers(&r, x, x)
		return g.doP2P(ctx, &r)
	}
	if err := g.announce(testhook.PointToPoint); err != nil {
		return err
	}

	messages := []p2p.Message{{
		Peer: peer,
		Send: kind == sendRequest,
		Type: datatype,
		Data: mem.Of(x),
	}}
	if err := heap.CheckLive(messages[0].Data); err != nil {
		return err
	}
	return g.p2p.Do(ctx, messages)
}

// RecvRequest returns the request that [Recv] runs.
func RecvRequest[T any](dst []T, peer int) Request {
	r := Request{kind: recvRequest, peer: peer}
	setBuffers(&r, dst, nil)
	return r
}

// Batch returns a request that runs sends and receives concurrently and completes when all have
// completed, like ncclGroupStart and ncclGroupEnd. The peers need not batch their operations in the
// same way. A batch may contain other batches, but no collectives, and a receive buffer must not
// overlap any other buffer in it.
func Batch(requests ...Request) Request {
	r := Request{kind: batchRequest, batch: make([]Request, 0, len(requests))}
	for i := range requests {
		r.batch = append(r.batch, requests[i].flatten()...)
	}
	return r
}

// inlineMessages is the size of the largest batch that is validated without allocating.
const inlineMessages = 4

// messagesOf validates a send, a receive or a batch. It returns the messages, in buf if they fit.
func (g *Group) messagesOf(r *Request, buf []p2p.Message) ([]p2p.Message, error) {
	if p := r.persistent; p != nil { // Prepare has validated its messages
		if err := g.health.Err(); err != nil {
			return nil, err
		}
		return p.messages, p.checkOpen()
	}
	if r.kind != batchRequest {
		return g.appendMessage(buf, r)
	}

	if err := r.checkNoEvents(); err != nil {
		return nil, err
	}
	for i := range r.batch {
		var err error
		buf, err = g.appendMessage(buf, &r.batch[i])
		if err != nil {
			return nil, err
		}
	}
	return buf, nil
}

// appendMessage validates r and appends it to the earlier messages of its batch.
func (g *Group) appendMessage(batch []p2p.Message, r *Request) ([]p2p.Message, error) {
	m := p2p.Message{
		Peer: r.peer,
		Send: r.kind == sendRequest,
		Type: r.Type,
		Data: r.message(),
	}
	elemSize := r.Type.Size()
	switch {
	case r.err != nil:
		return nil, r.err
	case !r.isP2P():
		return nil, errs.Invalidf("batch: request %d is %s, want a send or a receive", len(batch), r.name())
	case r.peer < 0 || r.peer >= g.size:
		return nil, errs.Invalidf("%s: peer is %d, want 0 to %d", r.name(), r.peer, g.size-1)
	case elemSize == 0 || m.Data.Len()%elemSize != 0:
		return nil, errs.Invalidf("%s: buffer has %d bytes, want a whole number of %v elements", r.name(), m.Data.Len(), r.Type)
	}

	// The messages of a batch run concurrently, so only those that read a buffer may share it.
	for i := range batch {
		bothSend := m.Send && batch[i].Send
		if !bothSend && mem.Overlap(m.Data, batch[i].Data) {
			return nil, errs.Invalidf("batch: the buffers of requests %d and %d overlap, and one is a receive buffer", i, len(batch))
		}
	}

	if err := r.checkNoEvents(); err != nil {
		return nil, err
	}
	if err := heap.CheckLive(m.Data); err != nil {
		return nil, err
	}
	return append(batch, m), nil
}

// doP2P runs a send, a receive or a batch.
func (g *Group) doP2P(ctx context.Context, r *Request) error {
	if err := g.announce(testhook.PointToPoint); err != nil {
		return err
	}
	if p := r.persistent; p != nil { // keeps p.Close from releasing the buffers meanwhile
		p.transfers.Add(1)
		defer p.transfers.Add(-1)
	}

	messages, err := g.messagesOf(r, make([]p2p.Message, 0, inlineMessages))
	if err != nil {
		return err
	}
	return g.p2p.Do(ctx, messages)
}

// startP2P starts a send, a receive or a batch.
func (g *Group) startP2P(ctx context.Context, r *Request) (*Work, error) {
	if err := g.announce(testhook.PointToPoint); err != nil {
		return nil, err
	}
	if err := g.health.Err(); err != nil {
		return nil, err
	}
	messages, err := g.messagesOf(r, make([]p2p.Message, 0, inlineMessages))
	if err != nil {
		return nil, err
	}

	p := r.persistent
	if p == nil {
		return &Work{transfer: g.p2p.Start(ctx, messages, nil, nil)}, nil
	}

	// To avoid allocating, offer the previous run's transfer to the engine. If it reuses that, the
	// previous Work is the handle of this run too.
	var previous *p2p.Transfer
	w := p.started.Load()
	if w != nil {
		previous = w.transfer
	}
	transfer := g.p2p.Start(ctx, messages, &p.transfers, previous)
	if transfer != previous {
		w = &Work{transfer: transfer}
		p.started.Store(w)
	}
	return w, nil
}
