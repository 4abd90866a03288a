package p2p

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
	"github.com/ringo-ccl/ringo/transport"
)

// A connection ends with a packet that has flagEnd in each direction:
//
//	rank in Shutdown                              peer
//	  |-- flagClosing, with the final credit ------>|  its later sends to the rank fail
//	  |-- the remaining buffered messages --------->|  stores them
//	  |-- flagEnd --------------------------------->|  its receives fail once those are taken
//	  |<-------------------------------- flagEnd ---|
//
// The peer's flagEnd shows that it has all messages in its memory. It answers in the background, when
// it gets the signal. A peer that is in Shutdown too does not wait with its flagEnd, since it will not
// receive the messages anyway. Each rank then learns from the final credit whether all of its own were
// received.

// Busy reports whether a send or a matched receive is incomplete, so that a peer may be waiting for it.
func (e *Engine) Busy() bool {
	e.Lock()
	defer e.Unlock()
	return e.busy()
}

func (e *Engine) busy() bool {
	for o := range e.live.all() {
		if o.transfer != nil && o.Kind != farewell && !o.isUnmatched() {
			return true
		}
	}
	return false
}

// AnswerPeers tells the peers that wait for a message from this closing rank that none will come.
func (e *Engine) AnswerPeers() {
	e.update(func() {
		e.beginClosing()
		e.open()
		_ = e.openRoutes() // most groups get here without a single message, so this must not abort them
	})
}

// beginClosing rejects new transfers and withdraws the unmatched receives.
func (e *Engine) beginClosing() {
	if e.closing {
		return
	}
	e.closing = true
	for _, p := range e.peers {
		if p != nil {
			p.leaving = true
		}
	}

	var idle []*Transfer
	for o := range e.live.all() {
		t := o.transfer
		if t == nil || t.ops.head() != o { // visit each transfer once
			continue
		}
		if allUnmatched := t.unmatched == t.remaining; allUnmatched && e.err == nil {
			idle = append(idle, t)
		}
	}
	for _, t := range idle {
		if withdrawn := t.withdraw(fmt.Errorf("%w: %w", errs.ErrWithdrawn, errs.ErrClosed)); !withdrawn {
			t.withdrawUnmatched(errs.ErrClosed) // a batch of which some messages have been transferred
		}
	}
}

// Shutdown ends all connections in good order. It returns nil if every message that this rank has sent
// has reached its peer, and no message is known to be left unreceived. It returns early if ctx is done or
// the group is aborted, which is an error only if a message may not have arrived.
func (e *Engine) Shutdown(ctx context.Context) error {
	e.Lock()
	defer e.Unlock()

	e.beginClosing()
	if e.peers == nil {
		return nil
	}

	err := e.awaitFarewells(ctx)
	switch {
	case err != nil && slices.ContainsFunc(e.peers, (*peer).mayLackMessages):
		return err
	case err != nil && e.cfg.Health.Err() != nil: // an abort explains why messages were not received
		return nil
	default:
		return e.checkReceived()
	}
}

// awaitFarewells waits until all connections have ended.
func (e *Engine) awaitFarewells(ctx context.Context) error {
	if err := e.cfg.Health.Err(); err != nil {
		return err
	}

	b := new(blockingTransfer)
	t := &b.Transfer
	e.begin(ctx, t, &b.op, lifecycle.Resources{})
	e.addFarewells(t)
	e.farewells = t
	signals := time.AfterFunc(signalDelay, func() { e.update(e.signalAll) })
	defer signals.Stop()

	if completed := e.await(ctx, t); !completed {
		e.abandonFarewells(fmt.Errorf("rank %d has not confirmed them", e.cfg.Health.LaunchRank(t.ops.head().Peer)))
	}
	return t.op.Collect()
}

// Flush follows a successful Shutdown. It waits until the peers' hosts have the last packets, for which a
// peer that is closing too would otherwise wait in vain if this host disappeared. It stops the Engine.
func (e *Engine) Flush(ctx context.Context) {
	e.Lock()
	defer e.Unlock()

	e.claim()
	e.stopped = true

	for _, r := range e.routes {
		_ = transport.Flush(ctx, r.tr) // all messages have been confirmed
	}
}

// addFarewells adds an op to t for each peer that has a connection, or needs one for buffered sends.
func (e *Engine) addFarewells(t *Transfer) {
	for _, p := range e.peers {
		if p == nil || p.rank == e.cfg.Rank {
			continue
		}
		if p.conn == nil && p.queued.empty() {
			continue
		}

		o := e.newOp()
		o.Message = Message{Kind: farewell, Peer: p.rank}
		o.peer = p
		p.farewell = o
		t.attach(o)
		t.total++
		e.activate(p)
	}

	t.remaining = t.total
	if t.total == 0 {
		t.finish(nil)
	}
	e.wakePoller()
}

// signalAll asks the peers that have not answered to read their connections.
func (e *Engine) signalAll() {
	for _, p := range e.peers {
		if p != nil && p.farewell != nil && !p.closing {
			e.tasks.Go(func() {
				err := e.cfg.Network.Signal(e.ctx, p.rank, true)
				if err != nil && !isDisconnect(err) { // which the connection reports
					e.update(func() { e.setError(err) })
				}
			})
		}
	}
}

// abandonFarewells ends the wait of Shutdown, if there is one, with err.
func (e *Engine) abandonFarewells(err error) {
	t := e.farewells
	for t != nil && t.ops.head() != nil {
		o := t.ops.head()
		o.peer.farewell = nil
		e.detach(o, err)
		e.recycle(o)
	}
}

// checkFarewell completes the wait for p if its connection has ended.
func (e *Engine) checkFarewell(p *peer) {
	if p.farewell == nil {
		return
	}

	endSent := p.sentFlags&flagEnd != 0 && p.out.outstanding() == 0
	if p.silent && (endSent || p.broken) {
		o := p.farewell
		p.farewell = nil
		e.release(o)
	}
}

// stopSending notes that p receives no more messages. departure tells why, or is nil if p has said so.
func (e *Engine) stopSending(p *peer, departure error) {
	if p.closing {
		return
	}
	p.closing = true
	p.departure = departure

	var unsent []*op
	for _, l := range []*list{&p.queued.list, &p.announced.list, &p.cleared.list} {
		unsent = slices.AppendSeq(unsent, l.all())
	}
	p.queued = fifo{}
	p.announced = keyedQueue{}
	p.cleared = fifo{}

	for _, o := range unsent {
		if o.transfer != nil {
			e.setError(e.departureError(p, o))
			return
		}
		p.dropped = true // the send has completed, so Shutdown reports the loss
		e.recycle(o)
	}
}

// abandon gives up the connection to p, which has left, and fails the sends to it. Those whose fragments
// have been posted are in no list of p, and no completion will end them.
func (e *Engine) abandon(p *peer) {
	p.broken = true
	for o := range e.live.all() {
		if o.peer == p && o.Kind == Send && o.transfer != nil {
			e.setError(e.departureError(p, o))
		}
	}
}

// stopReceiving notes that p sends no more packets.
func (e *Engine) stopReceiving(p *peer) {
	if p.silent {
		return
	}
	p.silent = true
	e.silent++
	e.checkOrphans = true

	for _, list := range []*fifo{&p.toClear, &p.awaitingData} {
		if !list.empty() {
			e.setError(e.departureError(p, list.head()))
		}
	}
}

// isSilent reports whether no more messages can come from p or, if p is nil, from any other rank.
func (e *Engine) isSilent(p *peer) bool {
	if p == nil {
		return (e.silent > 0 && e.silent == e.cfg.Size-1) || e.matcher.anySource.givenUp != nil
	}
	return p.silent || p.inbox.givenUp != nil
}

// reviewOrphans makes the next step call failOrphans if source is silent. nil stands for any source.
func (e *Engine) reviewOrphans(source *peer) {
	if e.isSilent(source) {
		e.checkOrphans = true
		e.wakePoller()
	}
}

// failOrphans ends the receives and probes that no message can match any more.
func (e *Engine) failOrphans() {
	for _, p := range e.peers {
		for p != nil && e.isSilent(p) && p.inbox.waiting() > 0 && e.err == nil {
			o := older(p.inbox.receives.head(), p.inbox.probes.head())
			e.failOrphan(o, e.departureError(p, o))
		}
	}

	self := e.peers[e.cfg.Rank]
	sendsToSelf := self != nil && !self.queued.empty()
	if !e.isSilent(nil) || sendsToSelf || e.err != nil {
		return
	}

	waiting := slices.Collect(e.matcher.anySource.receives.all())
	waiting = slices.AppendSeq(waiting, e.matcher.anySource.probes.all())
	for _, o := range waiting {
		// Until the program waits for a started receive, it may well go on to send the message to itself.
		if o.transfer.awaited() || o.Kind == poll {
			e.refusedSelf = true
			err := e.cfg.Health.PeerLeft(-1)
			err.Err = fmt.Errorf("%w: all other ranks have closed the group", errs.ErrPeerLeft)
			if cause := e.matcher.anySource.givenUp; cause != nil {
				*err = *cause
			}
			err.Op = o.Name()
			err.Seq = 0
			e.failOrphan(o, err)
		}
	}
}

// failOrphan ends o with err. That is no fault: a receive for a stop message may outlive its source in a healthy
// job. The rest of a batch continues as if o had never been part of it.
func (e *Engine) failOrphan(o *op, err error) {
	o.transfer.total--
	e.withdraw(o, err)
}

// GiveUp implements [health.MessageEngine]. As after a peer's Close, a receive fails alone and a send aborts the group.
func (e *Engine) GiveUp(peer int, cause *errs.RankError) {
	if peer < 0 {
		peer = Any
	}

	e.update(func() {
		e.matcher.inbox(peer).givenUp = cause
		e.checkOrphans = true
		for o := range e.live.all() {
			if o.Peer == peer && o.Kind == Send && o.transfer != nil && o.transfer.awaited() && !o.underway {
				e.setError(e.departureError(o.peer, o))
			}
		}
	})
}

// departureError returns the error of o, which needs the departed peer p.
func (e *Engine) departureError(p *peer, o *op) error {
	err := e.cfg.Health.PeerLeft(p.rank)
	if cause, ok := errors.AsType[*errs.RankError](p.departure); ok {
		err.Err = cause.Err
	} else if p.inbox.givenUp != nil {
		err.Err = p.inbox.givenUp.Err
	}
	if o.isUnmatched() && !p.inbox.messages.empty() { // the cause may be a wrong tag
		err.Err = fmt.Errorf("%w; found a message with tag %d, but none with tag %d", err.Err, p.inbox.messages.head().Tag, o.Tag)
	}
	err.Op = o.Name()
	err.Seq = o.number
	return err
}

// checkReceived returns an error for the first peer with a message that will never be received. It can
// miss one only if a connection has not ended.
func (e *Engine) checkReceived() error {
	self := e.cfg.Health.LaunchRank(e.cfg.Rank)
	for _, p := range e.peers {
		// Programs stop a listener with a message to their own rank, but failOrphans may have stopped it first.
		if p == nil || (p.rank == e.cfg.Rank && e.refusedSelf) {
			continue
		}

		peer := e.cfg.Health.LaunchRank(p.rank)
		switch {
		case !p.inbox.messages.empty():
			m := p.inbox.messages.head()
			return fmt.Errorf("%w: rank %d closed the group without receiving %d of the messages from rank %d; "+
				"the first is #%d, with tag %d and %d bytes of %v",
				errs.ErrMismatch, self, p.inbox.messages.len, peer, m.number, m.Tag, m.size, m.Type)
		case p.departure != nil && p.sent > 0: // it has left without a packet, so its final credit is unknown
			return fmt.Errorf("%w: rank %d closed the group without confirming any of the %d messages from rank %d",
				errs.ErrMismatch, peer, p.sent, self)
		case p.closing && (p.dropped || !p.window.allCredited()):
			return fmt.Errorf("%w: rank %d closed the group without receiving all of the %d messages from rank %d",
				errs.ErrMismatch, peer, p.sent, self)
		}
	}
	return nil
}
