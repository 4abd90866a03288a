package allreduce

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Transfer is one end of a message between two ranks, for Group.Exchange.
type Transfer struct {
	Type reduce.Type
	Data mem.Memory
	Peer int  // the other rank
	Out  bool // Data goes to Peer; else it comes from there
}

// To is x on its way to rank peer.
func To[T reduce.Number](peer int, x []T) Transfer {
	return Transfer{reduce.TypeOf[T](), mem.Of(x), peer, true}
}

// From is room for what rank peer sends, which is as long as x.
func From[T reduce.Number](peer int, x []T) Transfer {
	return Transfer{reduce.TypeOf[T](), mem.Of(x), peer, false}
}

// Send sends x to rank to, which calls Recv. It may return before that has all of x, but x is the caller's again. Ranks that send each
// other something use Exchange: if each waits for the other's Recv, both wait for ever.
func Send[T reduce.Number](ctx context.Context, g *Group, x []T, to int) error {
	return g.Exchange(ctx, To(to, x))
}

// Recv fills x with what rank from sends, which has the same type and length.
func Recv[T reduce.Number](ctx context.Context, g *Group, x []T, from int) error {
	return g.Exchange(ctx, From(from, x))
}

// Exchange runs all ts at the same time, so that none of them waits for another, and returns when all are done. What one rank sends another
// arrives in the order in which it is sent, however the two group it. Other ranks take no part. Like collectives, transfers take their turn in
// the order of the calls: between two ranks the order of transfers and collectives is the same on both.
func (g *Group) Exchange(ctx context.Context, ts ...Transfer) error {
	if err := g.checkTransfers(ts); err != nil {
		return err
	}
	return g.do(ctx, &Request{transfers: append([]Transfer{}, ts...)}, false)
}

// StartExchange is Exchange that returns at once. The transfers' memory must stay untouched until Wait has returned.
func (g *Group) StartExchange(ctx context.Context, ts ...Transfer) (*Work, error) {
	if err := g.checkTransfers(ts); err != nil {
		return nil, err
	}
	if err := g.err(); err != nil {
		return nil, err
	}
	return g.enqueue(ctx, Request{transfers: append([]Transfer{}, ts...)}, false), nil
}

func (g *Group) checkTransfers(ts []Transfer) error {
	for i, t := range ts {
		switch {
		case t.Peer < 0 || t.Peer >= g.cfg.WorldSize || t.Peer == g.cfg.Rank:
			return fmt.Errorf("%w: transfer with rank %d, on rank %d of %d", ErrInvalid, t.Peer, g.cfg.Rank, g.cfg.WorldSize)
		case t.Type.Size() == 0 || t.Data.Len()%t.Type.Size() != 0:
			return fmt.Errorf("%w: transfer of %d bytes of type %v", ErrInvalid, t.Data.Len(), t.Type)
		}
		for _, other := range ts[:i] {
			if mem.Overlap(t.Data, other.Data) && !(t.Out && other.Out) {
				return fmt.Errorf("%w: transfers with ranks %d and %d overlap in memory, and one of them writes it", ErrInvalid, other.Peer, t.Peer)
			}
		}
	}
	return nil
}

// p2pCollective marks, in a fingerprint, a message between two ranks.
const p2pCollective = 254

// transfer runs a request's transfers. The caller has the turn.
func (g *Group) transfer(ctx context.Context, ts []Transfer) error {
	if err := ctx.Err(); err != nil {
		return g.fail(err)
	}
	own, loose := make([]pipeline.P2POp, len(ts)), make([]staging.Unregistered, len(ts))
	var temporary []transport.MemoryRegion
	defer func() { _ = closeAll(temporary) }()
	for i, t := range ts {
		own[i] = pipeline.P2POp{Peer: t.Peer, Send: t.Out, Len: t.Data.Len()}
		region, err := g.attachTo(&own[i].Buffer, t.Data, &loose[i], onDevice(t.Data))
		if err != nil {
			return err
		}
		temporary = append(temporary, region)
	}
	for i, t := range ts {
		g.stamp(&own[i], t)
	}
	g.progress.batches.Add(1)
	err := g.runner.Load().RunBatch(ctx, own, pipeline.BatchHooks{WaitForPeer: g.awaitPeer, Connect: g.connectP2P,
		Check: func(t *pipeline.P2POp, stamp []byte) error { return g.checkStamp(t.Peer, t.Fingerprint[:], stamp) }})
	if err != nil {
		err = g.fail(err)
	}
	g.progress.batches.Add(1)
	return err
}

// stamp numbers a transfer among those between its ranks.
func (g *Group) stamp(own *pipeline.P2POp, t Transfer) {
	from, to := t.Peer, g.cfg.Rank
	if t.Out {
		from, to = to, from
	}
	if g.p2pSeq == nil {
		g.p2pSeq = map[[2]int]uint64{}
	}
	g.p2pSeq[[2]int{from, to}]++
	f := wire.Fingerprint{Collective: p2pCollective, Type: uint8(t.Type), Count: uint64(t.Data.Len() / t.Type.Size()), Root: uint32(from), Seq: g.p2pSeq[[2]int{from, to}]}
	f.Put(own.Fingerprint[:])
}

// Two ranks that a transfer is to connect agree over the store when they do. The lower one invites the other and goes on. When the other has
// seen that, it waits for the lower one, who dials it at the next turn of its loop. So a rank never waits for a higher one that may wait
// for somebody else, and there are no circles. Where the store is lost, both connect at once.

// awaitPeer returns when peer is ready to connect: a lower one when it has invited this rank, and a higher one when it waits.
func (g *Group) awaitPeer(ctx context.Context, peer int) error {
	awaited, coming := g.invitation(peer)
	if peer > g.cfg.Rank {
		if _, err := g.world.Store().PutEphemeral(ctx, awaited, nil); err != nil {
			return unlessLost(err)
		}
		awaited = coming
	}
	_, err := g.world.Store().Get(ctx, awaited)
	return unlessLost(err)
}

// connectP2P connects with peers for whom awaitPeer has returned. What is in flight with others would be in the way of a greeting.
func (g *Group) connectP2P(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	own := make([]string, len(peers)) // keys, which nobody needs any more afterwards
	for i, peer := range peers {
		invitation, coming := g.invitation(peer)
		if own[i] = invitation; peer < g.cfg.Rank {
			own[i] = coming
			if _, err := g.world.Store().PutEphemeral(ctx, coming, nil); unlessLost(err) != nil {
				return nil, err
			}
		}
	}
	conns, err := g.openConns(ctx, peers)
	for _, key := range own {
		if err == nil {
			err = unlessLost(g.world.Store().Release(ctx, key))
		}
	}
	return conns, err
}

// unlessLost is err, but nil where the store is lost.
func unlessLost(err error) error {
	if errors.Is(err, rendezvous.ErrLost) {
		return nil
	}
	return err
}

// invitation names the keys by which two ranks agree.
func (g *Group) invitation(peer int) (invitation, coming string) {
	key := fmt.Sprintf("meet/%x/%d.%d", g.id, min(peer, g.cfg.Rank), max(peer, g.cfg.Rank))
	return key, key + "/coming"
}

// reportSlowBatch has people told for whom a transfer has waited so long, or ends the group.
func (g *Group) reportSlowBatch(number uint64, waited time.Duration, expired bool) {
	rank := g.waitingFor()
	if g.progress.runningBatch() != number || g.err() != nil || rank < 0 && !expired {
		return
	}
	if rank < 0 {
		g.publishError(g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w after %v", ErrTimeout, g.cfg.OpTimeout)))
		return
	}
	const why = "it has not called Exchange, Send or Recv for it, or waits for another rank"
	if expired {
		g.publishError(g.rankError(rank, g.stage(), fmt.Errorf("%w after %v: %s", ErrTimeout, g.cfg.OpTimeout, why)))
		return
	}
	g.cfg.Logger.Warn(fmt.Sprintf("a transfer has been waiting for rank %d (%s) for %v: %s", rank, g.members[rank].label(), waited.Round(time.Second), why), "rank", g.cfg.Rank)
}
