package p2p

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/allreduce/internal/health"
	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/transport"
)

// Busy reports whether a send or a matched receive is incomplete, so that a peer may be waiting for it.
func (e *Engine) Busy() bool {
	e.Lock()
	defer e.Unlock()
	return e.ops.holdsUpPeer()
}

// AnswerPeers tells the peers that wait for a message from this closing rank that none will come.
func (e *Engine) AnswerPeers() {
	e.update(func() {
		e.beginClosing()
		e.open()
		_ = e.connector.openRoutes() // most groups get here without a single message, so this must not abort them
	})
}

// beginClosing rejects new transfers and withdraws the unmatched receives.
func (e *Engine) beginClosing() {
	if e.peers.closing {
		return
	}
	e.peers.beginClosing()

	var idle []*Transfer
	for o := range e.ops.live.all() {
		t := o.transfer
		if t == nil || t.ops.head() != o { // visit each transfer once
			continue
		}
		if allUnmatched := t.unmatched == t.remaining; allUnmatched && e.ops.err == nil {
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
// the group is aborted. An early return is an error if a message may not have arrived. If ctx is the cause, it is
// also an error if a peer has not been told that its messages were received.
func (e *Engine) Shutdown(ctx context.Context) error {
	e.Lock()
	defer e.Unlock()

	e.beginClosing()
	if !e.isOpen() {
		return nil
	}

	err := e.awaitFarewells(ctx)
	switch {
	case err != nil && slices.ContainsFunc(e.peers.byRank, (*peer).mayLackMessages):
		return err
	case err != nil && e.cfg.Health.Err() != nil: // an abort explains why messages were not received
		return nil
	}

	if mismatch := e.checkReceived(); mismatch != nil {
		return mismatch
	}
	if err != nil {
		return e.checkConfirmed()
	}
	return nil
}

// awaitFarewells waits until all connections have ended.
func (e *Engine) awaitFarewells(ctx context.Context) error {
	if err := e.cfg.Health.Err(); err != nil {
		return err
	}

	b := new(blockingTransfer)
	t := &b.Transfer
	e.begin(ctx, t, &b.op, progress.Resources{})
	e.farewells.begin(t)
	e.poller.wake()

	signals := time.AfterFunc(signalDelay, func() { e.update(e.connector.signalAll) })
	defer signals.Stop()

	if completed := e.poller.await(ctx, t); !completed {
		e.farewells.abandon(fmt.Errorf("rank %d has not confirmed them", e.cfg.Health.LaunchRank(t.ops.head().Peer)))
	}
	return t.operation.Err()
}

// mayLackMessages reports whether p, which may be nil, has not confirmed that it has all messages to it.
func (p *peer) mayLackMessages() bool {
	switch {
	case p == nil:
		return false
	case p.hasSends() || p.dropped > 0:
		return true
	case p.end.peerHasAllMessages():
		return false
	}

	// Returned credit also confirms messages. But p returns it as soon as a receive matches a header, so it proves
	// nothing about data that was sent after the header. The exception is a closing p, which has completed all its
	// receives.
	coversData := !p.sentApart || !p.end.peerStillReceives()
	return !p.credit.allReturned() || !coversData
}

// checkReceived returns an error for the first peer with a message that will never be received. It can
// miss one only if a connection has not ended.
func (e *Engine) checkReceived() error {
	self := e.cfg.Health.LaunchRank(e.cfg.Rank)
	for _, p := range e.peers.byRank {
		// A program may end a goroutine that receives from any source by sending a message to its own rank. If all
		// other ranks have left first, that receive has already failed as an orphan, and the message is never
		// received. That is no error of the program.
		if p == nil || (p.rank == e.cfg.Rank && e.departures.orphanedAnySource) {
			continue
		}

		peer := e.cfg.Health.LaunchRank(p.rank)
		switch {
		case !p.inbox.messages.empty():
			m := p.inbox.messages.head()
			return fmt.Errorf("%w: rank %d closed the group without receiving %d of the messages from rank %d; "+
				"the first is #%d, with tag %d and %d bytes of %v",
				errs.ErrMismatch, self, p.inbox.messages.len, peer, m.number, m.Tag, m.size, m.Type)
		case p.end.absence != nil && p.sent > 0: // it has left without a packet, so its final credit is unknown
			return fmt.Errorf("%w: rank %d closed the group without confirming any of the %d messages from rank %d",
				health.ErrUnconfirmed, peer, p.sent, self)
		case !p.end.peerStillReceives() && (p.dropped > 0 || !p.credit.allReturned()):
			return fmt.Errorf("%w: rank %d closed the group without receiving all of the %d messages from rank %d",
				errs.ErrMismatch, peer, p.sent, self)
		}
	}
	return nil
}

// checkConfirmed returns an error for the first peer whose messages this rank has received, but has not confirmed
// with its final credit. The caller must then abort the group. If this rank just left, the Close of that peer would
// conclude that the messages were never received, and would report a mismatch in a correct program.
func (e *Engine) checkConfirmed() error {
	for _, p := range e.peers.byRank {
		if p == nil || p.conn == nil || p.arrived == 0 || p.end.isBroken() {
			continue
		}
		if p.end.owesAnnouncement() || p.out.outstanding() > 0 {
			// Close inserts this text into its report of what was not delivered.
			return fmt.Errorf("the confirmation that rank %d has received the messages from rank %d",
				e.cfg.Health.LaunchRank(e.cfg.Rank), e.cfg.Health.LaunchRank(p.rank))
		}
	}
	return nil
}

// Flush is called after a successful Shutdown, and stops the Engine. It waits until this rank's last packets
// have reached the peers' hosts. If this host disappeared with those packets still in its buffers, a peer that
// is closing too would wait for them in vain.
func (e *Engine) Flush(ctx context.Context) {
	e.Lock()
	defer e.Unlock()

	e.poller.claim()
	e.dispatcher.stop()

	for _, r := range e.connector.routes {
		_ = transport.Flush(ctx, r.tr) // all messages have been confirmed
	}
}

// GiveUp implements [health.MessageEngine]. The effect is that of the peer's Close: an unmatched receive from
// the peer fails without affecting the group, and a send that a caller waits for aborts the group.
func (e *Engine) GiveUp(peer int, cause *errs.RankError) {
	if peer < 0 {
		peer = Any
	}

	e.update(func() { e.departures.giveUp(peer, cause) })
}
