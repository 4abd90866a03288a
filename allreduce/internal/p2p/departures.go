package p2p

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
)

// departures ends the ops that need a rank that has left the group. ending.go describes how a rank learns that
// a peer has left. What happens to an op depends on its kind:
//
//	the peer           the op                                 outcome
//	receives no more   a send whose caller still waits        the group is aborted
//	                   a buffered send, which has completed   Shutdown returns an error
//	sends no more      a receive that has matched             the group is aborted
//	                   an unmatched receive or probe          only that op fails
//
// The last kind is called an orphan. An orphan does not abort the group, because in a healthy job a receive for
// a stop message may outlive its source. It fails one step after the peer's last packet has arrived. By then
// this rank has posted its answer, so the peer gets that answer however the caller reacts to the error.
type departures struct {
	cfg     *Config
	matcher *matcher
	ops     *opTable
	peers   *peerTable
	wake    func() // wakes the poller

	finishedPeers     int  // those that send no more packets
	checkOrphans      bool // the next step has to call failOrphans
	orphanedAnySource bool // a receive from any source has failed when only this rank could still send
}

// noteFlags acts on a packet from p that has flagClosing or flagEnd.
func (ds *departures) noteFlags(p *peer, flags packetFlags) {
	before := p.end
	p.end.received(flags)
	ds.actOnChange(p, before)
}

// noteAbsence acts on the finding that p has left the group without sending any packet.
func (ds *departures) noteAbsence(p *peer, absence error) {
	before := p.end
	p.end.peerLeft(absence)
	ds.actOnChange(p, before)
	ds.failPostedSends(p)
}

// noteDisconnect acts on the failure of the connection to p, whose last packet has arrived.
func (ds *departures) noteDisconnect(p *peer) {
	p.end.connectionBroke()
	ds.failPostedSends(p)
}

// actOnChange compares p.end with its earlier value, before. If p has just stopped receiving or sending, it
// ends the ops that depended on that.
func (ds *departures) actOnChange(p *peer, before ending) {
	if before.peerStillReceives() && !p.end.peerStillReceives() {
		ds.failUnpostedSends(p)
	}

	if before.peerStillSends() && !p.end.peerStillSends() {
		ds.finishedPeers++
		ds.checkOrphans = true
		ds.failMatchedReceives(p)
	}
}

// failUnpostedSends ends the sends to p that have packets left to begin.
func (ds *departures) failUnpostedSends(p *peer) {
	var unposted []*op
	for _, l := range []*list{&p.queued.list, &p.announced.list, &p.cleared.list} {
		unposted = slices.AppendSeq(unposted, l.all())
	}
	p.queued = opQueue{}
	p.announced = keyedQueue{}
	p.cleared = opQueue{}

	for _, o := range unposted {
		if isBuffered := o.transfer == nil; !isBuffered {
			ds.ops.setError(ds.errorOf(p, o)) // the abort ends the remaining ones too
			return
		}
		p.dropped++
		ds.ops.recycle(o)
	}
}

// failPostedSends aborts the group if a send to p, whose connection has failed, is incomplete.
// failUnpostedSends does not find a send whose packets have all been posted, because it is in none of p's
// queues. Such a send would wait forever, since completions on a failed connection are ignored.
func (ds *departures) failPostedSends(p *peer) {
	for o := range ds.ops.live.all() {
		if o.peer == p && o.Kind == Send && o.transfer != nil {
			ds.ops.setError(ds.errorOf(p, o))
		}
	}
}

// failMatchedReceives aborts the group if a receive still needs data from p.
func (ds *departures) failMatchedReceives(p *peer) {
	if o := cmp.Or(p.toClear.head(), p.awaitingData.head()); o != nil {
		ds.ops.setError(ds.errorOf(p, o))
	}
}

// giveUp notes that peer, which may be Any, will make no more calls, although its connection is open. Receives from it
// become orphans. A send aborts the group only if a caller waits for it, and peer has not matched it.
func (ds *departures) giveUp(peer int, cause *errs.RankError) {
	ds.matcher.inbox(peer).givenUp = cause
	ds.checkOrphans = true

	for o := range ds.ops.live.all() {
		isAwaited := o.transfer != nil && o.transfer.awaited()
		if o.Peer == peer && o.Kind == Send && isAwaited && !o.underway {
			ds.ops.setError(ds.errorOf(o.peer, o))
		}
	}
}

// sendsNoMore reports whether no more messages can come from source or, if that is nil, from any other rank.
func (ds *departures) sendsNoMore(source *peer) bool {
	if source != nil {
		return !source.end.peerStillSends() || source.inbox.givenUp != nil
	}

	allHaveLeft := ds.finishedPeers == ds.cfg.Size-1 && ds.cfg.Size > 1
	return allHaveLeft || ds.matcher.anySource.givenUp != nil
}

// scheduleOrphanCheck makes the next step call failOrphans if source sends no more, so that a receive from it
// is an orphan. A nil source stands for any source.
func (ds *departures) scheduleOrphanCheck(source *peer) {
	if ds.sendsNoMore(source) {
		ds.checkOrphans = true
		ds.wake()
	}
}

// takeOrphanCheck reports whether failOrphans has become due since the previous call.
func (ds *departures) takeOrphanCheck() bool {
	due := ds.checkOrphans
	ds.checkOrphans = false
	return due
}

// failOrphans ends the receives and probes that no message can match any more.
func (ds *departures) failOrphans() {
	for _, p := range ds.peers.byRank {
		if p != nil && ds.sendsNoMore(p) {
			ds.failOrphansOf(p)
		}
	}

	self := ds.peers.byRank[ds.cfg.Rank]
	sendsToSelf := self != nil && !self.queued.empty()
	if ds.sendsNoMore(nil) && !sendsToSelf && ds.ops.err == nil {
		ds.failOrphansOfAnySource()
	}
}

// failOrphansOf ends the receives and probes that name p, oldest first.
func (ds *departures) failOrphansOf(p *peer) {
	for p.inbox.waiting() > 0 && ds.ops.err == nil {
		o := older(p.inbox.receives.head(), p.inbox.probes.head())
		o.transfer.failOrphan(o, ds.errorOf(p, o))
	}
}

// failOrphansOfAnySource ends the receives and probes from any source, after all other ranks have left. It ends
// only the ones that a caller waits for. A receive that has merely been started stays pending, because the
// program may still send the message to itself.
func (ds *departures) failOrphansOfAnySource() {
	inbox := &ds.matcher.anySource
	waiting := slices.Collect(inbox.receives.all())
	waiting = slices.AppendSeq(waiting, inbox.probes.all())

	for _, o := range waiting {
		if o.transfer.awaited() || o.Kind == poll {
			ds.orphanedAnySource = true
			o.transfer.failOrphan(o, ds.errorOfAnySource(o))
		}
	}
}

// errorOfAnySource returns the error of o, which no rank can match.
func (ds *departures) errorOfAnySource(o *op) error {
	err := ds.cfg.Health.PeerLeft(-1)
	err.Err = fmt.Errorf("%w: all other ranks have closed the group", errs.ErrPeerLeft)
	if cause := ds.matcher.anySource.givenUp; cause != nil {
		*err = *cause
	}

	err.Op = o.Name()
	err.Seq = 0
	return err
}

// errorOf returns the error of o, which needs the departed peer p.
func (ds *departures) errorOf(p *peer, o *op) error {
	err := ds.cfg.Health.PeerLeft(p.rank)
	if cause, ok := errors.AsType[*errs.RankError](p.end.absence); ok {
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
