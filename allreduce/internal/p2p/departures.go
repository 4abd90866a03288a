package p2p

import (
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
)

// departures follows the ends of the connections, and ends the ops that a departure has left without a partner.
// shutdown.go describes the protocol.
type departures struct {
	cfg     *Config
	matcher *matcher
	ops     *opTable
	peers   *peerTable
	wake    func() // wakes the poller

	farewells    *Transfer // for which Shutdown waits or has waited, or nil
	silent       int       // the number of peers that will send no more messages
	checkOrphans bool      // a receive may be waiting for one of those
	refusedSelf  bool      // a receive from any source has failed when only this rank could still send
}

// addFarewells adds an op to t for each peer that has a connection, or needs one for buffered sends.
func (ds *departures) addFarewells(t *Transfer) {
	ds.farewells = t
	for _, p := range ds.peers.byRank {
		if p == nil || p.rank == ds.cfg.Rank {
			continue
		}
		if p.conn == nil && p.queued.empty() {
			continue
		}

		o := ds.ops.add()
		o.Message = Message{Kind: farewell, Peer: p.rank}
		o.peer = p
		p.farewell = o
		t.attach(o)
		t.total++
		ds.peers.activate(p)
	}

	t.remaining = t.total
	if t.total == 0 {
		t.finish(nil)
	}
	ds.wake()
}

// abandonFarewells ends the wait of Shutdown, if there is one, with err.
func (ds *departures) abandonFarewells(err error) {
	t := ds.farewells
	for t != nil && t.ops.head() != nil {
		o := t.ops.head()
		o.peer.farewell = nil
		o.detach(err)
		ds.ops.recycle(o)
	}
}

// checkFarewell completes the wait for p if its connection has ended.
func (ds *departures) checkFarewell(p *peer) {
	if p.farewell == nil {
		return
	}

	endSent := p.sentFlags&flagEnd != 0 && p.out.outstanding() == 0
	if p.silent && (endSent || p.broken) {
		o := p.farewell
		p.farewell = nil
		ds.ops.release(o)
	}
}

// stopSending notes that p receives no more messages. departure tells why, or is nil if p has said so.
func (ds *departures) stopSending(p *peer, departure error) {
	if p.closing {
		return
	}
	p.closing = true
	p.departure = departure

	var unsent []*op
	for _, l := range []*list{&p.queued.list, &p.announced.list, &p.cleared.list} {
		unsent = slices.AppendSeq(unsent, l.all())
	}
	p.queued = opQueue{}
	p.announced = keyedQueue{}
	p.cleared = opQueue{}

	for _, o := range unsent {
		if o.transfer != nil {
			ds.ops.setError(ds.errorOf(p, o))
			return
		}
		p.dropped = true // the send has completed, so Shutdown reports the loss
		ds.ops.recycle(o)
	}
}

// abandon gives up the connection to p, which has left, and fails the sends to it. Those whose fragments
// have been posted are in no list of p, and no completion will end them.
func (ds *departures) abandon(p *peer) {
	p.broken = true
	for o := range ds.ops.live.all() {
		if o.peer == p && o.Kind == Send && o.transfer != nil {
			ds.ops.setError(ds.errorOf(p, o))
		}
	}
}

// stopReceiving notes that p sends no more packets.
func (ds *departures) stopReceiving(p *peer) {
	if p.silent {
		return
	}
	p.silent = true
	ds.silent++
	ds.checkOrphans = true

	for _, list := range []*opQueue{&p.toClear, &p.awaitingData} {
		if !list.empty() {
			ds.ops.setError(ds.errorOf(p, list.head()))
		}
	}
}

// isSilent reports whether no more messages can come from p or, if p is nil, from any other rank.
func (ds *departures) isSilent(p *peer) bool {
	if p == nil {
		return (ds.silent > 0 && ds.silent == ds.cfg.Size-1) || ds.matcher.anySource.givenUp != nil
	}
	return p.silent || p.inbox.givenUp != nil
}

// reviewOrphans makes the next step call failOrphans if source is silent. nil stands for any source.
func (ds *departures) reviewOrphans(source *peer) {
	if ds.isSilent(source) {
		ds.checkOrphans = true
		ds.wake()
	}
}

// takeReview reports whether failOrphans has become due since the previous call.
func (ds *departures) takeReview() bool {
	due := ds.checkOrphans
	ds.checkOrphans = false
	return due
}

// failOrphans ends the receives and probes that no message can match any more.
func (ds *departures) failOrphans() {
	for _, p := range ds.peers.byRank {
		for p != nil && ds.isSilent(p) && p.inbox.waiting() > 0 && ds.ops.err == nil {
			o := older(p.inbox.receives.head(), p.inbox.probes.head())
			ds.failOrphan(o, ds.errorOf(p, o))
		}
	}

	self := ds.peers.byRank[ds.cfg.Rank]
	sendsToSelf := self != nil && !self.queued.empty()
	if !ds.isSilent(nil) || sendsToSelf || ds.ops.err != nil {
		return
	}

	waiting := slices.Collect(ds.matcher.anySource.receives.all())
	waiting = slices.AppendSeq(waiting, ds.matcher.anySource.probes.all())
	for _, o := range waiting {
		// Until the program waits for a started receive, it may well go on to send the message to itself.
		if o.transfer.awaited() || o.Kind == poll {
			ds.refusedSelf = true
			err := ds.cfg.Health.PeerLeft(-1)
			err.Err = fmt.Errorf("%w: all other ranks have closed the group", errs.ErrPeerLeft)
			if cause := ds.matcher.anySource.givenUp; cause != nil {
				*err = *cause
			}
			err.Op = o.Name()
			err.Seq = 0
			ds.failOrphan(o, err)
		}
	}
}

// failOrphan ends o with err. That is no fault: a receive for a stop message may outlive its source in a healthy
// job. The rest of a batch continues as if o had never been part of it.
func (ds *departures) failOrphan(o *op, err error) {
	o.transfer.total--
	o.transfer.withdrawOp(o, err)
}

// giveUp notes that peer, which may be Any, will make no more calls.
func (ds *departures) giveUp(peer int, cause *errs.RankError) {
	ds.matcher.inbox(peer).givenUp = cause
	ds.checkOrphans = true

	for o := range ds.ops.live.all() {
		if o.Peer == peer && o.Kind == Send && o.transfer != nil && o.transfer.awaited() && !o.underway {
			ds.ops.setError(ds.errorOf(o.peer, o))
		}
	}
}

// errorOf returns the error of o, which needs the departed peer p.
func (ds *departures) errorOf(p *peer, o *op) error {
	err := ds.cfg.Health.PeerLeft(p.rank)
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
func (ds *departures) checkReceived() error {
	self := ds.cfg.Health.LaunchRank(ds.cfg.Rank)
	for _, p := range ds.peers.byRank {
		// Programs stop a listener with a message to their own rank, but failOrphans may have stopped it first.
		if p == nil || (p.rank == ds.cfg.Rank && ds.refusedSelf) {
			continue
		}

		peer := ds.cfg.Health.LaunchRank(p.rank)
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
