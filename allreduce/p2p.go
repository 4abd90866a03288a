package allreduce

import (
	"cmp"
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
)

// Send sends src to rank peer, which must call [Recv] with the same type and length (MPI_Send).
// Messages between two ranks arrive in order; there are no tags. src may be reused when Send
// returns, which can be before or after peer has called Recv.
//
// Point-to-point operations run in call order with the group's other operations, even if they were
// started with [Group.Start]. Ranks that send to each other must therefore use [Batch], or they can
// deadlock.
func Send[T any](ctx context.Context, g *Group, src []T, peer int) error {
	return g.Do(ctx, SendRequest(src, peer))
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
	return g.Do(ctx, RecvRequest(dst, peer))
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

// checkP2P validates a send, a receive or a batch.
func (g *Group) checkP2P(r *Request) error {
	ops := r.flatten()
	for i := range ops {
		op := &ops[i]
		data := op.message()
		switch size := op.Type.Size(); {
		case op.err != nil:
			return op.err
		case op.kind != sendRequest && op.kind != recvRequest:
			return errs.Invalidf("batch: request %d is %s, want a send or a receive", i, op.name())
		case op.peer < 0 || op.peer >= g.Size() || op.peer == g.Rank():
			return errs.Invalidf("%s: peer is %d, want 0 to %d except this rank (%d)", op.name(), op.peer, g.Size()-1, g.Rank())
		case size == 0 || data.Len()%size != 0:
			return errs.Invalidf("%s: buffer has %d bytes, want a whole number of %v elements", op.name(), data.Len(), op.Type)
		case cmp.Or(op.WaitEvent, op.DoneEvent, r.WaitEvent, r.DoneEvent) != nil:
			return errs.Invalidf("%s: WaitEvent and DoneEvent are supported only for collectives", op.name())
		}
		for k := range i {
			if (op.kind == recvRequest || ops[k].kind == recvRequest) && mem.Overlap(data, ops[k].message()) {
				return errs.Invalidf("batch: the buffers of requests %d and %d overlap, and one is a receive buffer", k, i)
			}
		}
	}
	return nil
}

// runP2P runs a send, a receive or a batch. The caller holds g.mu.
func (g *Group) runP2P(ctx context.Context, r *Request) (err error) {
	if err := cmp.Or(g.checkP2P(r), g.buffers.Sweep()); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return g.fail(ctx, err)
	}
	requests := r.flatten()
	ops, operands := make([]pipeline.P2POp, len(requests)), make([]buffers.Operand, len(requests))
	defer func() {
		for i := range operands {
			operands[i].Release()
		}
	}()
	for i := range requests {
		req := &requests[i]
		ops[i] = pipeline.P2POp{Peer: req.peer, Send: req.kind == sendRequest, Len: req.message().Len()}
		if ops[i].Buffer, err = g.buffers.BindMessage(&operands[i], req.message()); err != nil {
			return err
		}
	}
	for i := range ops { // only now, so that an invalid batch consumes no sequence numbers
		g.setP2PFingerprint(&ops[i], requests[i].Type)
	}

	g.health.Progress.BeginBatch()
	defer g.health.Progress.EndBatch()
	hooks := g.mesh.BatchHooks()
	hooks.Check = func(op *pipeline.P2POp, theirs []byte) error {
		return g.health.CheckFingerprint(op.Peer, op.Fingerprint[:], theirs)
	}
	err = g.mesh.Runner.RunBatch(ctx, ops, hooks)
	for i := range operands {
		err = cmp.Or(err, g.buffers.CheckOperand(&operands[i]))
	}
	if err != nil {
		return g.fail(ctx, err)
	}
	return nil
}

// setP2PFingerprint numbers op among the messages from its sender to its receiver.
func (g *Group) setP2PFingerprint(op *pipeline.P2POp, t reduce.Type) {
	pair := [2]int{op.Peer, g.Rank()}
	if op.Send {
		pair = [2]int{g.Rank(), op.Peer}
	}
	g.p2pSeq[pair]++
	f := wire.Fingerprint{Collective: wire.P2P, Type: uint64(t), Bytes: uint64(op.Len), Root: uint32(pair[0]), Seq: g.p2pSeq[pair]}
	f.Put(op.Fingerprint[:])
}
