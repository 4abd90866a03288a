package allreduce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/buffers"
	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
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
		return g.fail(err)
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

	g.progress.batches.Add(1)
	defer g.progress.batches.Add(1)
	err = g.runner.Load().RunBatch(ctx, ops, pipeline.BatchHooks{
		WaitForPeer: g.awaitPeer,
		Connect:     g.connectP2P,
		Check: func(op *pipeline.P2POp, theirs []byte) error {
			return g.checkFingerprint(op.Peer, op.Fingerprint[:], theirs)
		},
	})
	for i := range operands {
		err = cmp.Or(err, g.buffers.CheckOperand(&operands[i]))
	}
	if err != nil {
		return g.fail(err)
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

// Point-to-point connections are negotiated through the store. The lower rank writes a request key
// and continues with its batch. When the higher rank sees the request, it writes an accept key and
// blocks until the lower rank dials, which happens in the next iteration of that rank's progress
// loop. A rank thus never blocks on a higher rank that is waiting for a third one, so there is no
// cycle. If the store is lost, both ranks connect immediately.

// awaitPeer waits until peer is ready to connect, that is, until it has written its key.
func (g *Group) awaitPeer(ctx context.Context, peer int) error {
	key, acceptKey := g.p2pKeys(peer)
	if peer > g.cfg.Rank {
		if _, err := g.world.Store().PutEphemeral(ctx, key, nil); err != nil {
			return ignoreStoreLost(err)
		}
		key = acceptKey
	}
	_, err := g.world.Store().Get(ctx, key)
	return ignoreStoreLost(err)
}

// connectP2P connects to peers for which awaitPeer has returned. It skips the probe, which would
// consume the completions of messages in flight to other peers.
func (g *Group) connectP2P(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	keys := make([]string, len(peers)) // written by this rank; deleted once connected
	for i, peer := range peers {
		requestKey, acceptKey := g.p2pKeys(peer)
		if keys[i] = requestKey; peer < g.cfg.Rank {
			keys[i] = acceptKey
			if _, err := g.world.Store().PutEphemeral(ctx, acceptKey, nil); ignoreStoreLost(err) != nil {
				return nil, err
			}
		}
	}
	conns, err := g.openConns(ctx, peers)
	for _, key := range keys {
		if err == nil {
			err = ignoreStoreLost(g.world.Store().Release(ctx, key))
		}
	}
	return conns, err
}

// ignoreStoreLost returns nil if err reports the loss of the store, and err otherwise.
func ignoreStoreLost(err error) error {
	if errors.Is(err, rendezvous.ErrLost) {
		return nil
	}
	return err
}

// p2pKeys returns the store keys with which this rank and peer negotiate a connection.
func (g *Group) p2pKeys(peer int) (requestKey, acceptKey string) {
	key := fmt.Sprintf("meet/%x/%d.%d", g.id, min(peer, g.cfg.Rank), max(peer, g.cfg.Rank))
	return key, key + "/coming"
}

// reportSlowBatch logs the peer that batch seq is waiting for or, if expired is set, aborts the
// group.
func (g *Group) reportSlowBatch(seq uint64, waited time.Duration, expired bool) {
	rank := g.waitingFor()
	if g.progress.runningBatch() != seq || g.err() != nil || rank < 0 && !expired {
		return
	}
	if rank < 0 {
		g.publishError(g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w after %v", ErrTimeout, g.cfg.OpTimeout)))
		return
	}
	const reason = "the peer has not called the matching Send or Recv, or is waiting for another rank"
	if expired {
		g.publishError(g.rankError(rank, g.stage(), fmt.Errorf("%w after %v: %s", ErrTimeout, g.cfg.OpTimeout, reason)))
		return
	}
	text := fmt.Sprintf("send/recv has been waiting for rank %d (%s) for %v: %s",
		rank, g.members[rank].label(), waited.Round(time.Second), reason)
	g.cfg.Logger.Warn(text, "rank", g.cfg.Rank)
}
