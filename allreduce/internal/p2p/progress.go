package p2p

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A poller is the state of the goroutine that drives the transports.
//
//	            a caller waits, or the handoff is due
//	no poller ----------------------------------------> polling <-----> blocked
//	          <----------------------------------------
//	            its transfer is done; or, in the background,
//	            nothing is left to do or a caller waits
//
// The poller holds the Engine's lock, except between steps and while it is blocked. Other callers sleep.
// Whoever stops polling calls ensurePoller.
type poller struct {
	polling bool // there is a poller
	blocked bool // the poller has released the lock but owns the transports
	woken   bool // wakePoller was called since the poller entered block
	claims  int  // goroutines in claim
	callers int  // goroutines in await

	own          *Transfer     // for which the poller waits; nil in the background
	sleepers     []*Transfer   // one element for each caller that sleeps
	wakeup       chan struct{} // wakes a poller that has no transport to block in
	checkOrphans bool          // a receive may be waiting for a peer that is silent

	completions []transport.Completion
	spinner     spinwait.Spinner
	dual        dualWait
}

const (
	// maxIdleYields is the value of the Spinner field for a wait on two transports.
	maxIdleYields = 8
	// devicePollInterval is the time between polls of a GPU once the poller has stopped spinning.
	devicePollInterval = 50 * time.Microsecond
)

// await waits until t has completed or ctx is done, and reports whether t has completed.
func (e *Engine) await(ctx context.Context, t *Transfer) bool {
	defer e.ensurePoller()
	if t.op.Complete() {
		return true
	}

	e.enterWait(t)
	defer e.leaveWait(t)

	waiting := func() bool { return !t.op.Complete() && ctx.Err() == nil }
	for waiting() {
		if e.polling {
			e.sleep(ctx, t)
		} else {
			e.drive(ctx, t, waiting)
		}
	}
	return t.op.Complete()
}

// enterWait tells the log that a caller waits for t, so that errors and status reports name its peer.
func (e *Engine) enterWait(t *Transfer) {
	t.enterAccount()
	t.callers++

	e.callers++
	e.reportPeer(t)
	e.reviewOrphans(nil)
}

func (e *Engine) leaveWait(t *Transfer) {
	t.callers--
	t.leaveAccount()

	e.callers--
	if e.callers == 0 {
		e.cfg.Log.EndMessageWait()
	}
}

// reportPeer tells the log which rank and message the incomplete transfer t is waiting for.
func (e *Engine) reportPeer(t *Transfer) {
	o := t.ops.head()
	e.cfg.Log.AwaitMessage(o.peerRank(), o.number)
}

// sleep waits until t has completed, the poller has quit or ctx is done. It may return early.
func (e *Engine) sleep(ctx context.Context, t *Transfer) {
	e.sleepers = append(e.sleepers, t)
	if e.own == nil { // the poller is in the background, and leaves the polling to this caller
		e.wakePoller()
	}

	t.op.Sleep(ctx.Done())

	i := slices.Index(e.sleepers, t)
	e.sleepers = slices.Delete(e.sleepers, i, i+1)
}

// needsPoller reports whether there is work that no call can finish by itself.
func (e *Engine) needsPoller() bool {
	return !e.stopped && (e.pending > 0 || len(e.active) > 0 || e.err != nil)
}

// ensurePoller arranges for a poller if one is needed.
func (e *Engine) ensurePoller() {
	if e.polling || !e.needsPoller() {
		return
	}
	if len(e.sleepers) > 0 {
		e.sleepers[0].op.Wake()
	} else {
		e.ScheduleHandoff()
	}
}

// notify makes sure that a poller sees what a goroutine without a transfer has changed.
func (e *Engine) notify() {
	e.wakePoller()
	e.ensurePoller()
}

// wakePoller makes a blocked poller look at the Engine again.
func (e *Engine) wakePoller() {
	if !e.blocked {
		return
	}

	e.woken = true
	for _, r := range e.routes {
		r.tr.Wake()
	}
	select {
	case e.wakeup <- struct{}{}:
	default:
	}
}

// driveInBackground polls until there is nothing to do or a caller can take over.
func (e *Engine) driveInBackground() {
	if e.polling {
		return
	}

	e.drive(context.Background(), nil, func() bool { return e.needsPoller() && len(e.sleepers) == 0 })
	e.ensurePoller()
}

// drive makes progress on all transfers while more returns true, which it must not once own is complete.
func (e *Engine) drive(ctx context.Context, own *Transfer, more func() bool) {
	e.polling = true
	e.own = own
	for more() {
		if err := e.cfg.Health.Err(); err != nil && e.err == nil {
			if e.closing { // a peer that aborts because this rank is closing confirms the messages first
				e.step()
			}
			e.setError(err)
		}
		if e.err != nil {
			e.fail(ctx)
			break
		}

		progressed := e.step()
		switch {
		case !more() || e.err != nil: // the next iteration ends the loop, so do not wait
		case progressed || e.claims > 0:
			e.admitOthers()
		default:
			e.block(ctx)
		}
	}
	e.polling = false
	e.own = nil
}

// admitOthers releases the lock briefly, and yields if another goroutine depends on this one.
func (e *Engine) admitOthers() {
	yield := e.claims+len(e.sleepers) > 0
	e.Unlock()
	if yield {
		runtime.Gosched()
	}
	e.Lock()
}

// claim waits until no poller is blocked in a transport. The caller holds the lock, which is released
// meanwhile.
func (e *Engine) claim() {
	e.claims++
	for e.blocked {
		e.wakePoller()
		e.admitOthers()
	}
	e.claims--
}

// ownsTransports reports whether the holder of the lock may post and poll.
func (e *Engine) ownsTransports() bool { return !e.blocked && !e.stopped && e.err == nil }

// step posts requests and handles completions without blocking. It reports whether any request or
// transfer completed, or the next step has something to do.
func (e *Engine) step() (progressed bool) {
	pending := e.pending
	checkOrphans := e.checkOrphans
	e.checkOrphans = false

	e.setError(e.gpus.poll())
	e.retryDeferred()

	// A post fails when its connection does. The completions tell why, so their error goes first.
	postErr := e.post()
	for _, r := range e.routes {
		if r.busy && e.pollRoute(r) {
			progressed = true
		}
	}
	e.setError(postErr)

	// A peer that has become silent in this step gets its answer in the next, before a caller can react.
	if checkOrphans {
		e.failOrphans()
	}
	e.dropIdlePeers()
	return progressed || e.pending < pending || e.checkOrphans
}

// post posts as many requests as possible, and marks the routes that have to be polled.
func (e *Engine) post() error {
	for _, r := range e.routes {
		r.busy = false
	}

	// Advancing one peer can activate another, so the list may grow.
	for i := 0; i < len(e.active) && e.err == nil; i++ {
		p := e.active[i]
		if p.conn != nil {
			p.route.busy = true
		}
		if err := e.advance(p); err != nil {
			return err
		}
	}
	return nil
}

// pollRoute handles the completions of r, and reports whether there were any.
func (e *Engine) pollRoute(r *route) bool {
	n, err := r.tr.Poll(e.completions)
	e.setError(err)
	for i := 0; i < n && e.err == nil; i++ {
		e.setError(e.complete(&e.completions[i]))
	}
	return n > 0
}

// dropIdlePeers removes the peers that need no poller from e.active.
func (e *Engine) dropIdlePeers() {
	active := e.active[:0]
	for _, p := range e.active {
		e.checkFarewell(p)
		p.active = p.isBusy()
		if p.active {
			active = append(active, p)
		}
	}
	e.active = active
}

// block waits for the transports, for a GPU or for wakePoller.
func (e *Engine) block(ctx context.Context) {
	if e.own != nil { // a batch may have moved on to another peer
		e.reportPeer(e.own)
	}
	e.woken = false

	// Spinning on several sources is much cheaper than sleeping on them.
	first, second := e.busyRoutes()
	if severalSources := second != nil || e.awaitsDevice(); severalSources {
		if e.spin() {
			return
		}
	}

	pollsDevice := e.awaitsDevice()
	e.blocked = true
	e.Unlock()
	var err error
	switch {
	case pollsDevice:
		time.Sleep(devicePollInterval)
	case first == nil:
		e.awaitWakeup(ctx)
	case second == nil:
		err = first.tr.Wait(ctx)
	default:
		err = e.dual.wait(ctx, first.tr, second.tr)
	}
	e.Lock()
	e.blocked = false

	if ctx.Err() == nil {
		e.setError(err)
	}
}

// awaitWakeup blocks a poller that has no connection to wait for.
func (e *Engine) awaitWakeup(ctx context.Context) {
	select {
	case <-e.wakeup:
	case <-ctx.Done():
	case <-e.ctx.Done():
	}
}

// busyRoutes returns the routes that the latest step has polled. Either may be nil, but second first.
func (e *Engine) busyRoutes() (first, second *route) {
	for _, r := range e.routes {
		if r.busy {
			second = first
			first = r
		}
	}
	return first, second
}

// spin makes steps for a bounded time. It reports whether the poller has to look at the Engine again
// instead of blocking.
func (e *Engine) spin() bool {
	awaitedDevice := e.awaitsDevice()
	again := e.spinner.Begin()
	defer e.spinner.End()

	for again {
		e.blocked = true
		e.Unlock()
		again = e.spinner.Yield()
		e.Lock()
		e.blocked = false

		if e.err != nil { // set by another goroutine while the lock was released
			return true
		}
		progressed := e.step()
		deviceChanged := e.awaitsDevice() != awaitedDevice // which can make another route busy
		if progressed || deviceChanged || e.err != nil || e.woken {
			return true
		}
	}
	return false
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

// fail aborts the group because of e.err and fails all transfers.
func (e *Engine) fail(ctx context.Context) {
	err := e.err
	if errors.Is(err, transport.ErrFault) {
		err = transport.ErrFault // so that the peer of the connection is not blamed
	}

	e.blocked = true
	e.Unlock()
	err = e.cfg.Health.Fail(ctx, err)
	e.Lock()
	e.blocked = false

	// A closing rank may still be flushing its collectives, and must announce its departure before it
	// disconnects. Leave that to it, unless a caller needs its buffers back.
	if e.closing && !e.busy() {
		e.stopped = true
		e.abandonFarewells(err)
		if e.pending == 0 {
			return
		}
	}

	e.cfg.Network.Disconnect()
	_ = e.drain(err) // a GPU that cannot be stopped has caused err, or is of less interest
}

// drain stops the Engine and ends all ops with cause. The transports must be closed.
func (e *Engine) drain(cause error) error {
	e.stopped = true

	// The buffers are free once the transports, the GPUs and the local peers have given them up.
	for _, r := range e.routes {
		for {
			n, err := r.tr.Poll(e.completions)
			if n == 0 || err != nil {
				break
			}
		}
	}
	err := e.gpus.stop()
	e.access.abort(e.connected)

	// The lists of the peers are not used again, so the ops can stay in them.
	for o := range e.live.all() {
		e.unbind(o)
		e.detach(o, cause)
		o.Data = mem.Memory{}
	}
	e.live = list{}
	return err
}
