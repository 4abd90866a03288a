package p2p

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/allreduce/internal/lifecycle"
	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
)

// A poller is the state of the goroutine that drives the transports.
//
//	            a caller waits, or there is a handoff
//	no poller ----------------------------------------> polling <-----> blocked
//	          <----------------------------------------
//	            its transfer is done; or, in the background,
//	            nothing is left to do or a caller takes over
//
// The poller holds the Engine's lock, except between steps and while it is blocked. Other callers sleep.
// Whoever stops polling calls ensure.
//
// Taking the transports from a blocked poller costs as much as a hundred short messages. If only listeners are pending, a
// background poller therefore quits when a caller claims the transports, and so does a caller that waits for a rare
// message. [lifecycle.Progress] restarts it when the calls stop.
type poller struct {
	cfg        *Config
	tracker    *lifecycle.Tracker
	ops        *opTable
	peers      *peerTable
	departures *departures
	farewells  *farewells
	connector  *connector
	dispatcher *dispatcher
	onAbort    func() // called before an abort ends the transfers

	polling bool // there is a poller
	blocked bool // the poller has released the lock but owns the transports
	woken   bool // wake was called since the poller entered block
	claims  int  // goroutines in requestTransports
	callers int  // goroutines in await

	calls uint64 // counts Do, TryProbe and Await

	own      *Transfer     // for which the poller waits; nil in the background
	sleepers []*Transfer   // one element for each caller that sleeps
	wakeup   chan struct{} // wakes a poller that has no transport to block in

	spinner spinwait.Spinner
	pacer   spinwait.Pacer // of the wait for a GPU since the latest progress
	dual    dualWait
}

// maxIdleYields is the value of the Spinner field for a wait on two transports. It is high because sleeping on both
// takes a second goroutine.
const maxIdleYields = 8

// await waits until t has completed or ctx is done, and reports whether t has completed.
func (p *poller) await(ctx context.Context, t *Transfer) bool {
	defer p.ensure()
	if t.operation.Complete() {
		return true
	}

	p.enterWait(t)
	defer p.leaveWait(t)

	var w lifecycle.Wait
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

// awaitsRareMessage reports whether several other calls have come and gone while a caller waits for t. nil stands for the
// background goroutine, for which the result is always true.
func (p *poller) awaitsRareMessage(t *Transfer) bool {
	// A goroutine that receives the answers to the sends of another sees fewer calls pass.
	const minPassingCalls = 4
	return t == nil || (t.unmatched == t.remaining && p.calls-t.callsBefore >= minPassingCalls)
}

// shouldYield reports whether the poller, which waits for own, should leave the transports to another caller.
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
func (p *poller) sleep(ctx context.Context, t *Transfer, w *lifecycle.Wait) {
	p.sleepers = append(p.sleepers, t)
	if p.polling && p.shouldYield(p.own) {
		p.wake()
	}

	w.Begin(p.cfg.Progress)
	t.operation.Sleep(ctx.Done())

	i := slices.Index(p.sleepers, t)
	p.sleepers = slices.Delete(p.sleepers, i, i+1)
}

// ensure wakes a sleeping caller or asks for a handoff if there is work and no poller.
func (p *poller) ensure() {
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

// notify makes sure that a poller sees what a goroutine without a transfer has changed. No caller is about to wait
// for that, so a handoff need not be delayed.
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

// DriveInBackground implements [lifecycle.Driver].
func (p *poller) DriveInBackground() {
	if p.polling {
		return
	}
	if len(p.sleepers) > 0 {
		p.sleepers[0].operation.Wake() // a caller that polls needs no wakeup when its message arrives
		return
	}

	p.cfg.Progress.BeginBackground()
	defer p.cfg.Progress.EndBackground()

	p.drive(context.Background(), nil, nil, func() bool { return p.dispatcher.needsPoller() && !p.shouldYield(nil) })
	p.ensure()
}

// TakeCallerProgress implements [lifecycle.Driver]. The occasional steps of callers suffice to notice a message, but not
// to move data.
func (p *poller) TakeCallerProgress() bool {
	stepped := p.dispatcher.stepped
	p.dispatcher.stepped = false

	// A caller that has requested the transports is about to make a step. A new poller would only yield to it
	// again, and keep it from running.
	return (stepped || p.claims > 0) && p.dispatcher.onlyListens()
}

// drive makes progress on all transfers while more returns true, which it must not once own is complete. own and w
// are nil in the background.
func (p *poller) drive(ctx context.Context, own *Transfer, w *lifecycle.Wait, more func() bool) {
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
		case w != nil && w.Begin(p.cfg.Progress):
			// The first wait has handed off other work. Let its driver run before blocking.
			p.tracker.Unlock()
			runtime.Gosched()
			p.tracker.Lock()
		default:
			p.block(ctx)
		}
	}
	p.polling = false
	p.own = nil
}

// admitOthers releases the lock briefly, and yields if another goroutine depends on this one.
func (p *poller) admitOthers() {
	yield := p.claims+len(p.sleepers) > 0
	p.tracker.Unlock()
	if yield {
		runtime.Gosched()
	}
	p.tracker.Lock()
}

// claim waits until no poller is blocked in a transport. The caller holds the lock, which is released
// meanwhile.
func (p *poller) claim() {
	for p.blocked {
		p.requestTransports()
	}
}

// claimUnlessFailed is like claim, but returns early after an error, so the caller must check
// ownsTransports. An error makes the poller abort the group, which can take longer than the peer timeout,
// and wake does not interrupt it.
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
	p.onAbort()

	// A closing rank may still be flushing its collectives, and must announce its departure before it
	// disconnects. Leave that to it, unless a caller needs its buffers back.
	if p.peers.closing && !p.ops.holdsUpPeer() {
		p.dispatcher.stop()
		p.farewells.abandon(err)
		if p.ops.pending == 0 {
			return
		}
	}

	p.cfg.Network.Disconnect()
	_ = p.dispatcher.drain(err) // a GPU that cannot be stopped has caused err, or is of less interest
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
	if alreadyEnded := w.ended.Swap(true); !alreadyEnded { // a second Wake would end the next wait, and so on forever
		other.Wake()
	}
	return err
}
