package p2p

import (
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/transport"
)

// A dispatcher runs the protocols: it turns ops into packets (send.go), and packets into ops (receive.go and
// match.go). It never waits for a peer and never releases the lock.
type dispatcher struct {
	cfg        *Config
	matcher    *matcher
	ops        *opTable
	peers      *peerTable
	departures *departures
	farewells  *farewells
	connector  *connector

	stopped      bool       // after a failure or Close; nothing is posted or polled any more
	stepped      bool       // set by each step; see poller.TakeCallerProgress
	sleepy       bool       // the poller is about to block; see readLane
	skipped      int        // messages that have passed waiting receives since the latest step; see maxSkipped
	arriving     bool       // the latest step has matched a started receive or one of a batch, so more may follow
	deferred     []deferral // see retry
	retrying     []deferral // scratch space of retryDeferred
	eventPending bool       // the latest step has found a WaitEvent incomplete
	completions  []transport.Completion
	access       peerAccess
}

// addOp starts m as a part of t.
func (d *dispatcher) addOp(t *Transfer, m *Message, now observe.Time) {
	o := d.ops.add()
	o.Message = *m
	t.attach(o)

	if m.Peer == Any {
		d.connector.listenToAll()
	} else {
		o.peer = d.peers.get(m.Peer)
		d.connector.connect(o.peer)
		d.peers.activate(o.peer)
	}
	o.number = o.nextNumber()
	o.start = now
	if o.isRecorded() && d.cfg.Log.Observed() {
		d.cfg.Log.BeginMessage(t.operation.Context(), o.describe())
	}

	d.ops.setError(o.findDevice())
	switch {
	case d.ops.err != nil: // o stays where failAll finds it
	case o.Kind == Send:
		d.addSend(o)
	default:
		d.addReceive(o)
	}
}

// A deferral is an op that cannot continue yet, for example because a GPU has not finished, together with the
// function that tries again.
type deferral struct {
	op     *op
	resume func(*dispatcher, *op)
}

// retry makes the next step call resume for o.
func (d *dispatcher) retry(o *op, resume func(*dispatcher, *op)) {
	d.deferred = append(d.deferred, deferral{op: o, resume: resume})
}

// retryDeferred resumes the deferred ops. Those that still cannot go on call retry again.
func (d *dispatcher) retryDeferred() {
	d.eventPending = false
	d.deferred, d.retrying = d.retrying[:0], d.deferred
	for _, next := range d.retrying {
		next.resume(d, next.op)
	}
}

// eventCompleted reports whether o may access the caller's buffer.
func (d *dispatcher) eventCompleted(o *op) bool {
	if o.WaitEvent == nil {
		return true
	}

	completed, err := d.ops.gpus.queryEvent(o)
	d.ops.setError(err)
	if !completed || err != nil {
		d.eventPending = true
		return false
	}
	o.WaitEvent = nil
	return true
}

// awaitsDevice reports whether an op waits for a GPU, which cannot wake a sleeping poller.
func (d *dispatcher) awaitsDevice() bool { return d.eventPending || d.ops.gpus.busy() }

// needsPoller reports whether there is anything to poll for: an incomplete transfer, a peer with work, or an
// error with which the group has to be aborted.
func (d *dispatcher) needsPoller() bool {
	return !d.stopped && (d.ops.pending > 0 || len(d.peers.active) > 0 || d.ops.err != nil)
}

// onlyListens reports whether there is nothing to do until a message arrives. Unmatched receives and probes may exist.
func (d *dispatcher) onlyListens() bool {
	awaitsStep := d.arriving || len(d.deferred) > 0 || !d.ops.copying.empty() || d.departures.checkOrphans
	return !awaitsStep && d.ops.err == nil && !slices.ContainsFunc(d.peers.active, (*peer).isTransferring)
}

// step posts requests and handles completions without blocking. It reports whether any request or
// transfer completed, or the next step has something to do.
func (d *dispatcher) step() (progressed bool) {
	d.stepped = true
	d.skipped = 0
	d.arriving = false
	pending, activity := d.ops.pending, d.activity()

	// Take the flag before polling. If a peer's last packet arrives in this step, the receives from that peer then
	// fail only in the next step, which first posts this rank's answer. A caller that reacts to the failure,
	// perhaps by exiting, thus cannot keep the peer from getting that answer.
	checkOrphans := d.departures.takeOrphanCheck()

	d.matcher.openRound()
	d.ops.pollCopies()
	d.retryDeferred()

	// A post fails when its connection does. The completions tell why, so their error goes first.
	postErr := d.post()
	for _, r := range d.connector.routes {
		if r.busy && d.pollRoute(r) {
			progressed = true
		}
	}
	d.ops.setError(postErr)
	d.matcher.closeRound()

	if checkOrphans {
		d.departures.failOrphans()
	}
	d.dropIdlePeers()
	return progressed || d.activity() != activity || d.ops.pending < pending || d.departures.checkOrphans
}

// prepareSleep posts the requests that let the transports wake a blocked poller, and reports whether it may block.
func (d *dispatcher) prepareSleep() bool {
	if !slices.ContainsFunc(d.peers.active, (*peer).awaitsLane) {
		return true
	}

	d.sleepy = true
	progressed := d.step()
	d.sleepy = false
	return !progressed && d.ops.err == nil
}

// activity increases whenever a peer or a GPU makes progress.
func (d *dispatcher) activity() uint64 { return d.peers.activity + d.ops.gpus.activity }

// post posts as many requests as possible, and marks the routes that have to be polled.
func (d *dispatcher) post() error {
	for _, r := range d.connector.routes {
		r.busy = false
	}

	// Advancing one peer can activate another, so the list may grow.
	for i := 0; i < len(d.peers.active) && d.ops.err == nil; i++ {
		p := d.peers.active[i]
		if p.conn != nil {
			p.route.busy = true
		}
		if err := d.advance(p); err != nil {
			return err
		}
	}
	return nil
}

// advance posts as many requests for p as possible.
func (d *dispatcher) advance(p *peer) error {
	switch {
	case p.rank == d.cfg.Rank:
		return d.sendToSelf(p)
	case !p.canPost():
		return nil
	}

	if p.packetRegion == nil {
		size := packetBufsSize
		if p.lane != nil { // an incoming packet may be longer
			size += extension.MaxLanePayload - MaxBuffered
		}
		p.packetBufs = make([]byte, size)
		region, err := p.route.tr.Register(mem.Bytes(p.packetBufs))
		if err != nil {
			return err
		}
		p.packetRegion = region
	}

	// The sends go first, because they can use up the credit, and postReceives then looks for more.
	if err := d.postSends(p); err != nil {
		return d.connector.connectionFailed(p, err)
	}
	return d.connector.connectionFailed(p, d.postReceives(p))
}

// pollRoute handles the completions of r, and reports whether there were any.
func (d *dispatcher) pollRoute(r *route) bool {
	n, err := r.tr.Poll(d.completions)
	if err != nil {
		d.ops.setError(d.pollFailed(err))
	}
	for i := 0; i < n && d.ops.err == nil; i++ {
		d.ops.setError(d.complete(&d.completions[i]))
	}
	return n > 0
}

// pollFailed returns err, an error from Poll, if it must abort the group, and otherwise nil. Losing a packet to
// a rank that has already left the group is no reason to abort.
func (d *dispatcher) pollFailed(err error) error {
	lost, ok := errors.AsType[*transport.OpError](err)
	if !ok || lost.Peer < 0 {
		return err
	}
	return d.connector.connectionFailed(d.peers.get(lost.Peer), err)
}

// complete handles the completion of a request.
func (d *dispatcher) complete(c *transport.Completion) error {
	p := d.peers.byRank[c.Peer.Rank]
	switch {
	case p.end.isBroken():
		return nil
	case c.Err != nil:
		return d.connector.connectionFailed(p, c.Err)
	}

	d.peers.activate(p) // p may be inactive, if the receive for which this header was awaited has been withdrawn
	if c.ID == sendID {
		d.completeSend(p)
		return nil
	}
	return d.completeReceive(p, c)
}

// busyRoutes returns the routes that the latest step has polled. If there is only one, second is nil.
func (d *dispatcher) busyRoutes() (first, second *route) {
	for _, r := range d.connector.routes {
		if r.busy {
			second = first
			first = r
		}
	}
	return first, second
}

// dropIdlePeers removes the peers that need no poller from d.peers.active.
func (d *dispatcher) dropIdlePeers() {
	active := d.peers.active[:0]
	for _, p := range d.peers.active {
		d.farewells.check(p)
		p.active = p.isBusy()
		if p.active {
			active = append(active, p)
		}
	}
	d.peers.active = active
}

// stop ends all posting and polling.
func (d *dispatcher) stop() { d.stopped = true }

// drain stops the Engine and ends all ops with cause. The transports must be closed.
func (d *dispatcher) drain(cause error) error {
	d.stop()

	// The buffers are free once the transports, the GPUs and the local peers have released them.
	for _, r := range d.connector.routes {
		for {
			n, err := r.tr.Poll(d.completions)
			if n == 0 || err != nil {
				break
			}
		}
	}
	err := d.ops.gpus.stop()
	d.access.abort(d.peers.connected)

	d.ops.failAll(cause)
	return err
}
