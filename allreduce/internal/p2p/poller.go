package p2p

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/progress"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
)

// A poller decides which goroutine polls the transports of an Engine, and holds the state of that goroutine.
// "The poller" also means the goroutine itself. There is at most one at a time, and it advances all transfers,
// not only its own. In the terms of package progress, the Engine is a scheduler and the poller is its driver.
//
// The role passes between goroutines by the rules of that package.
//
// Goroutines of the Engine itself, such as one that has dialed a peer, never poll. They call notify, which
// wakes the poller or, if there is work and no poller, finds one without delay.
//
// The poller holds the Engine's lock, except between steps and while it is blocked. Whoever stops polling must
// call ensure, which finds the next poller.
type poller struct {
	cfg        *Config
	tracker    *progress.Tracker
	ops        *opTable
	peers      *peerTable
	departures *departures
	farewells  *farewells
	connector  *connector
	dispatcher *dispatcher

	polling bool // there is a poller
	blocked bool // the poller has released the lock but owns the transports
	woken   bool // wake was called since the poller entered block
	listens bool // dispatcher.onlyListens has held since the latest transfer began, and since the latest ensure
	claims  int  // goroutines in requestTransports
	callers int  // goroutines in await

	calls        uint64 // counts the calls of Do, TryProbe and Await, and the direct ones; see awaitsRareMessage
	callsAtStart uint64 // their number at the latest call of Start

	own      *Transfer     // the transfer for which the poller waits; nil for the background goroutine
	sleepers []*Transfer   // one element for each caller that sleeps
	wakeup   chan struct{} // wakes a poller that has no transport to block in

	spinner spinwait.Spinner
	pacer   spinwait.Pacer // spaces the polls of a GPU; reset after any progress
	dual    dualWait
}

// maxPolledBytes is the most data in transit to and from one peer that Poll moves. More would delay the caller's
// own operation for longer than a handoff takes.
const maxPolledBytes = 256 << 10

// minPassingCalls is the number of calls that must have passed a receive before its message counts as rare. If one
// goroutine sends requests and another receives the replies, fewer calls than this pass during each receive.
const minPassingCalls = 4

// await waits until t has completed or ctx is done, and reports whether t has completed.
func (p *poller) await(ctx context.Context, t *Transfer) bool {
	defer p.ensure()
	if t.operation.Complete() {
		return true
	}

	p.enterWait(t)
	defer p.leaveWait(t)

	w := p.cfg.Progress.NewWait(&p.spinner)
	defer w.End()

	waiting := func() bool { return !t.operation.Complete() && ctx.Err() == nil }
	for waiting() {
		if !p.polling {
			p.drive(ctx, t, &w, func() bool { return waiting() && !p.shouldYield(t) })
			if !waiting() {
				break
			}
			p.ensure() // this caller has yielded, so wake the next poller
		}
		p.sleep(ctx, t, &w)
	}
	return t.operation.Complete()
}

// awaitsRareMessage reports whether the caller that waits for t should leave polling to others: t has only
// unmatched receives or probes left, and several other calls have begun since the wait did. A nil t stands for
// the background goroutine, for which the result is always true.
func (p *poller) awaitsRareMessage(t *Transfer) bool {
	return t == nil || (t.unmatched == t.remaining && p.hasPassed(t.callsBefore))
}

// hasPassed reports whether so many calls have begun since p.calls had the given value that a message which was already
// wanted then counts as rare.
func (p *poller) hasPassed(calls uint64) bool { return p.calls-calls >= minPassingCalls }

// shouldYield reports whether the poller should leave the transports to another caller. That is so if it waits
// for a rare message, and another caller waits for an ordinary one, or needs the transports for a send or TryProbe.
// own is the transfer for which the poller waits, or nil for the background goroutine.
func (p *poller) shouldYield(own *Transfer) bool {
	if !p.awaitsRareMessage(own) {
		return false
	}
	return p.nextPoller() != nil || (p.claims > 0 && p.dispatcher.onlyListens())
}

// nextPoller returns the transfer of the first sleeping caller that does not wait for a rare message, or nil.
func (p *poller) nextPoller() *Transfer {
	for _, t := range p.sleepers {
		if !p.awaitsRareMessage(t) {
			return t
		}
	}
	return nil
}

// tryPassListeners reports whether a message may take the direct path although the Engine has pending work. It
// may if that work is only waiting for messages, and maxSkipped has not been reached.
func (p *poller) tryPassListeners() bool {
	p.listens = p.listens || p.dispatcher.onlyListens()
	p.dispatcher.skipped++
	return p.listens && p.ops.err == nil && p.dispatcher.skipped <= maxSkipped
}

// enterWait tells the log that a caller waits for t, so that errors and status reports name its peer.
func (p *poller) enterWait(t *Transfer) {
	t.enterAccount()
	t.callers++
	t.callsBefore = p.calls

	p.callers++
	p.reportPeer(t)
	p.departures.scheduleOrphanCheck(nil)
}

func (p *poller) leaveWait(t *Transfer) {
	t.callers--
	t.leaveAccount()

	p.callers--
	if p.callers == 0 {
		p.cfg.Log.EndMessageWait()
	}
}

// reportPeer tells the log which rank and message the incomplete transfer t is waiting for.
func (p *poller) reportPeer(t *Transfer) {
	o := t.ops.head()
	p.cfg.Log.AwaitMessage(o.peerRank(), o.number)
}

// sleep waits until t has completed, the poller has quit or ctx is done. It may return early.
func (p *poller) sleep(ctx context.Context, t *Transfer, w *progress.Wait) {
	p.sleepers = append(p.sleepers, t)
	if p.polling && p.shouldYield(p.own) {
		p.wake()
	}

	w.Begin()
	t.operation.Sleep(ctx.Done())

	i := slices.Index(p.sleepers, t)
	p.sleepers = slices.Delete(p.sleepers, i, i+1)
}

// ensure arranges for a poller if there is work and nobody polls. It wakes the first sleeping caller that does
// not wait for a rare message. If there is none, it reports the Engine as unattended, and [progress.Set]
// decides when to call DriveInBackground.
func (p *poller) ensure() {
	p.listens = false
	if p.polling || !p.dispatcher.needsPoller() {
		p.tracker.HaveDriver()
		return
	}

	if t := p.nextPoller(); t != nil {
		t.operation.Wake()
	} else {
		p.tracker.NeedDriver()
	}
}

// notify makes sure that a poller sees a change that one of the Engine's own goroutines has made, such as a new
// connection. After a call of the application, the handoff is delayed because that caller will probably wait
// soon, and poll. Here no such caller exists, so notify hands off at once.
func (p *poller) notify() {
	p.wake()
	p.ensure()
	p.tracker.HandOff()
}

// wake makes a blocked poller look at the Engine again.
func (p *poller) wake() {
	if !p.blocked {
		return
	}

	p.woken = true
	for _, r := range p.connector.routes {
		r.tr.Wake()
	}
	select {
	case p.wakeup <- struct{}{}:
	default:
	}
}

// Poll implements [progress.Scheduler]. A failure needs a driver, because aborting the group waits for the store.
func (p *poller) Poll(includeRare bool) (needsDriver bool) {
	if !p.ownsTransports() || p.cfg.Health.Err() != nil || slices.ContainsFunc(p.peers.active, movesLongMessage) {
		return true
	}
	if isRare := p.hasPassed(p.callsAtStart) && p.dispatcher.onlyListens(); isRare && !includeRare {
		return false
	}

	p.dispatcher.step()
	p.ensure()
	return p.ops.err != nil
}

func movesLongMessage(p *peer) bool { return p.in.bytes+p.out.bytes > maxPolledBytes }

// DriveInBackground implements [progress.Scheduler]. If a caller sleeps, even one that waits for a rare message,
// it wakes that caller to poll. Otherwise the calling goroutine becomes the poller.
func (p *poller) DriveInBackground() {
	if p.polling {
		return
	}
	if len(p.sleepers) > 0 {
		p.sleepers[0].operation.Wake() // if it polls itself, nobody has to wake it when its message arrives
		return
	}

	p.cfg.Progress.BeginBackground()
	defer p.cfg.Progress.EndBackground()

	p.drive(context.Background(), nil, nil, func() bool { return p.dispatcher.needsPoller() && !p.shouldYield(nil) })
	p.ensure()
}

// TakeCallerProgress implements [progress.Scheduler]. It reports true only if callers have made a step and the
// Engine merely waits for messages to arrive. Their occasional steps suffice to notice a message. They do not
// suffice to move the data of a long one, so a transfer in progress always gets a poller.
func (p *poller) TakeCallerProgress() bool {
	stepped := p.dispatcher.stepped
	p.dispatcher.stepped = false

	// A caller that has requested the transports is about to make a step. A new poller would only yield to it
	// again, and keep it from running.
	return (stepped || p.claims > 0) && p.dispatcher.onlyListens()
}

// drive makes the calling goroutine the poller, and advances all transfers for as long as more returns true.
// own is the transfer for which the goroutine waits, and more must return false once it is complete. own and w
// are nil for the background goroutine.
func (p *poller) drive(ctx context.Context, own *Transfer, w *progress.Wait, more func() bool) {
	p.polling = true
	p.own = own
	p.tracker.HaveDriver()
	p.pacer.Reset()

	for more() {
		if err := p.cfg.Health.Err(); err != nil && p.ops.err == nil {
			if p.peers.closing { // a peer that aborts because this rank is closing confirms the messages first
				p.dispatcher.step()
			}
			p.ops.setError(err)
		}
		if p.ops.err != nil {
			p.fail(ctx)
			break
		}

		progressed := p.dispatcher.step()
		switch {
		case !more() || p.ops.err != nil: // the next iteration ends the loop, so do not wait
		case progressed || p.claims > 0:
			p.pacer.Reset()
			p.admitOthers()
		case w != nil && w.ShouldSpin():
			p.reportPeer(own) // a batch may have moved on to another peer
			p.tracker.Unlock()
			w.Spin()
			p.tracker.Lock()
		case w != nil && w.Begin():
			// This call is about to block for the first time, and Begin has started a driver for another scheduler. Let
			// that driver run first; see [progress.Set.BeginWait].
			p.tracker.Unlock()
			spinwait.Gosched()
			p.tracker.Lock()
		case p.dispatcher.prepareSleep():
			p.block(ctx)
		}
	}
	p.polling = false
	p.own = nil
}

// admitOthers releases the lock briefly, so that other goroutines can enter the Engine. It also yields if a
// goroutine is asking for the transports or sleeps in await.
func (p *poller) admitOthers() {
	yield := p.claims+len(p.sleepers) > 0
	p.tracker.Unlock()
	if yield {
		spinwait.Gosched()
	}
	p.tracker.Lock()
}

// claim waits until no poller is blocked in a transport, so that the caller may use the transports for as long
// as it keeps the lock. The caller holds the lock, which is released meanwhile.
func (p *poller) claim() {
	for p.blocked {
		p.requestTransports()
	}
}

// claimUnlessFailed is like claim, but returns early if the Engine has an error, so the caller must check
// ownsTransports afterward. After an error, the poller counts as blocked while it aborts the group. That can
// take longer than the peer timeout, and wake does not interrupt it.
func (p *poller) claimUnlessFailed() {
	for p.blocked && p.ops.err == nil {
		p.requestTransports()
	}
}

// requestTransports wakes the blocked poller and lets it run.
func (p *poller) requestTransports() {
	p.claims++
	p.wake()
	p.admitOthers()
	p.claims--
}

// ownsTransports reports whether the holder of the lock may post and poll.
func (p *poller) ownsTransports() bool {
	return !p.blocked && !p.dispatcher.stopped && p.ops.err == nil
}

// block waits for the transports, for a GPU or for a call of wake.
func (p *poller) block(ctx context.Context) {
	if p.own != nil { // a batch may have moved on to another peer
		p.reportPeer(p.own)
	}
	p.woken = false

	// Spinning on two transports is much cheaper than sleeping on them.
	first, second := p.dispatcher.busyRoutes()
	pollsDevice := p.dispatcher.awaitsDevice()
	if !pollsDevice {
		p.pacer.Reset()
		if second != nil && p.spin() {
			return
		}
	}

	p.blocked = true
	p.tracker.Unlock()
	var err error
	switch {
	case pollsDevice:
		p.pacer.Pause()
	case first == nil:
		p.awaitWakeup(ctx)
	case second == nil:
		err = first.tr.Wait(ctx)
	default:
		err = p.dual.wait(ctx, first.tr, second.tr)
	}
	p.tracker.Lock()
	p.blocked = false

	if ctx.Err() == nil {
		p.ops.setError(err)
	}
}

// awaitWakeup blocks a poller that has no connection to wait for.
func (p *poller) awaitWakeup(ctx context.Context) {
	select {
	case <-p.wakeup:
	case <-ctx.Done():
	case <-p.connector.ctx.Done():
	}
}

// spin makes steps for a bounded time. It reports whether the poller has to look at the Engine again
// instead of blocking.
func (p *poller) spin() bool {
	again := p.spinner.Begin()
	defer p.spinner.End()

	for again {
		p.blocked = true
		p.tracker.Unlock()
		again = p.spinner.Yield()
		p.tracker.Lock()
		p.blocked = false

		if p.ops.err != nil { // set by another goroutine while the lock was released
			return true
		}
		progressed := p.dispatcher.step()
		if progressed || p.dispatcher.awaitsDevice() || p.ops.err != nil || p.woken {
			return true
		}
	}
	return false
}

// fail aborts the group because of p.ops.err and fails all transfers.
func (p *poller) fail(ctx context.Context) {
	err := p.ops.err
	if errors.Is(err, transport.ErrFault) {
		err = transport.ErrFault // so that the peer of the connection is not blamed
	}

	p.blocked = true
	p.tracker.Unlock()
	err = p.cfg.Health.Fail(ctx, err)
	p.tracker.Lock()
	p.blocked = false

	// A closing rank may still be flushing its collectives, and must announce its departure before it disconnects.
	// So leave the disconnecting to the goroutine that closes the group, unless an incomplete transfer needs its
	// buffers back, which requires closing the transports.
	if p.peers.closing && !p.ops.holdsUpPeer() {
		p.dispatcher.stop()
		p.farewells.abandon(err)
		if p.ops.pending == 0 {
			return
		}
	}

	p.cfg.Network.Disconnect()
	_ = p.dispatcher.drain(err) // a failure to stop a GPU is either the cause of err, or matters less than err
}

// A dualWait waits for two transports at once, for the second on another goroutine.
type dualWait struct {
	first, second transport.Transport
	ended         atomic.Bool
	result        chan error // of the second
	helper        func()     // stored so that starting it does not allocate
}

// wait returns when either transport's Wait does. Neither is in use afterward.
func (w *dualWait) wait(ctx context.Context, first, second transport.Transport) error {
	if w.helper == nil {
		w.result = make(chan error, 1)
		w.helper = func() { w.result <- w.waitOne(context.Background(), w.second, w.first) }
	}
	w.first = first
	w.second = second
	w.ended.Store(false)

	go w.helper()
	firstErr := w.waitOne(ctx, first, second)
	secondErr := <-w.result
	if firstErr != nil {
		return firstErr
	}
	return secondErr
}

func (w *dualWait) waitOne(ctx context.Context, tr, other transport.Transport) error {
	err := tr.Wait(ctx)
	// Only the wait that ends first wakes the other. If the second did so too, its Wake would stay pending and end
	// the next dualWait at once, which would leave another Wake pending, and so on.
	if alreadyEnded := w.ended.Swap(true); !alreadyEnded {
		other.Wake()
	}
	return err
}
