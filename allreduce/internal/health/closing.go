package health

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/transport"
)

// announceDelay is how long a closing rank tries to deliver its data before it tells the peers that it
// is closing. Most ranks need less, and save that round trip to the store.
const announceDelay = 5 * time.Millisecond

// Messages is what a closing rank needs of its point-to-point engine.
type Messages interface {
	// Shutdown returns when the peers have acknowledged all messages, ctx is done or the group is
	// aborted. An errs.ErrMismatch reports messages that were never received.
	Shutdown(ctx context.Context) error
	// AnswerPeers tells the ranks that wait for a message, now or later, that none will come.
	AnswerPeers()
}

// Settle does what must precede this rank's departure, and returns the result of Group.Close. flush is
// like transport.Flusher.Flush, for the collectives. No collective may be running or begin later.
//
//	compare the calls --> deliver -- announceDelay --> announce that this rank is closing
//	        |              |   |                         |
//	        |              |   |                         v
//	        |              |   +-------> delivered <-- deliver, warn and ping
//	        v              v                             |
//	        +--------------+------------> aborted <------+
//	   a mismatch, a lost peer, another rank's error, OpTimeout or the end of ctx
//
// The rank remains a member throughout, so failures are detected as usual. The announcement prevents a
// deadlock with a peer that waits for this rank before it receives the data.
func (m *Monitor) Settle(ctx context.Context, flush func(context.Context) error, messages Messages) error {
	m.Refresh()
	if m.stopped() {
		return m.closeError()
	}

	d := startDelivery(ctx, flush, messages)
	defer d.stop()

	// This comes first, because a mismatch would explain why a peer does not take the data.
	if err := m.compareWithFirstToClose(ctx); err != nil {
		return m.Publish(m.Attribute(err))
	}
	if err := m.awaitDelivery(ctx, d); err != nil {
		return err
	}
	return m.deliveryResult(ctx, d)
}

// closeError returns Err if the group has failed, and nil if it is healthy or replaced.
func (m *Monitor) closeError() error {
	if m.Failure() == nil {
		return nil
	}
	return m.stopError()
}

// awaitDelivery returns nil when d is complete. Otherwise the monitor has stopped when it returns.
func (m *Monitor) awaitDelivery(ctx context.Context, d *delivery) error {
	bound, cancel := m.Bind(ctx)
	defer cancel()

	defer m.receiver.Store(0)

	announce := true
	interval := announceDelay
	clock := newClock(&m.cfg)
	for {
		start := time.Now()
		complete, err := d.advance(bound, interval)
		elapsed := min(time.Since(start), 2*interval) // any more was a suspension of this process
		v := clock.advance(elapsed, m.cfg.OpTimeout)

		switch {
		case complete:
			return nil
		case err != nil:
			return fmt.Errorf("close: %s: %w", m.undelivered(d), m.Fail(ctx, err))
		case m.stopped():
			return m.endDelivery(ctx, d)
		case ctx.Err() != nil:
			return m.abandon(d, m.gen.Self, fmt.Errorf("%w by the caller's context: %w", errs.ErrAborted, ctxerr.Of(ctx)))
		case v.expired > 0:
			return m.abandon(d, m.awaitedBy(d), fmt.Errorf("%w after %v", errs.ErrTimeout, v.expired))
		}

		m.receiver.Store(int64(m.awaitedBy(d)) + 1)
		if announce {
			d.messages.AnswerPeers()
			m.gen.AnnounceClosing(m.Ops.Begun())
			announce = false
			interval = m.pollInterval()
		}
		if v.warn {
			m.log.Warn(fmt.Sprintf("close has been waiting for %v: %s", roundWait(v.waited), m.undelivered(d)))
		}
		m.pingWithoutStore(m.awaitedBy(d), v.waited)
	}
}

// ClosingFor returns the rank that Settle is waiting for, or -1.
func (m *Monitor) ClosingFor() int { return int(m.receiver.Load()) - 1 }

// pingWithoutStore detects a frozen peer while the store cannot. peer is -1 if it is unknown.
func (m *Monitor) pingWithoutStore(peer int, waited time.Duration) {
	state := m.gen.State()
	if state.StoreErr == nil {
		return
	}

	// Spare the other ranks if possible. They may have left with their hosts, and could not announce it.
	if peer >= 0 {
		waited = 0
	}
	m.pingPeers(&state, peer, waited)
}

// endDelivery ends d because the monitor has stopped. It returns nil if d completes all the same.
func (m *Monitor) endDelivery(ctx context.Context, d *delivery) error {
	// The peers can react to the announcement sooner than their hosts send a delayed acknowledgment.
	if m.isOwnDeparture(m.Failure()) {
		if complete, _ := d.advance(ctx, PublishTimeout); complete { // the group's error is more informative
			return nil
		}
	}

	if delivered := d.stop(); delivered {
		return nil
	}
	return fmt.Errorf("close: %s: %w", m.undelivered(d), m.stopError())
}

// isOwnDeparture reports whether failure says that the peers have given up an operation, or gone on to the
// next generation, because this rank is closing. That is no failure of Close.
func (m *Monitor) isOwnDeparture(failure error) bool {
	e, ok := errors.AsType[*errs.RankError](failure)
	if !ok || e.Rank != m.gen.Self {
		return false
	}
	return errors.Is(e, errs.ErrPeerLeft) || errors.Is(e, membership.ErrEvicted)
}

// abandon ends d because the time is up, and aborts the group, since the peers would wait for the rest of
// the data. It returns nil if nothing is left to deliver.
func (m *Monitor) abandon(d *delivery, culprit int, cause error) error {
	if delivered := d.stop(); delivered {
		return nil
	}

	// Return e itself, because the copy in the store does not wrap the context's error.
	e := m.rankError(culprit, "", fmt.Errorf("close %w: %s", cause, m.undelivered(d)))
	m.Publish(e)
	return e
}

// deliveryResult returns the result of Settle for a complete delivery.
func (m *Monitor) deliveryResult(ctx context.Context, d *delivery) error {
	// Unreceived messages need no abort, which would also fail the receives that the peers have yet to make.
	unreceived := errors.Is(d.shutdownErr, errs.ErrMismatch)
	if d.shutdownErr != nil && !unreceived {
		return &abortedError{m.Fail(ctx, d.shutdownErr)}
	}

	// The peers may be reacting to the departure right now, so read the failure only once.
	failure := m.Failure()
	if unreceived || failure == nil || m.isOwnDeparture(failure) {
		return d.shutdownErr
	}
	return m.stopError()
}

// awaitedBy returns a rank that d is waiting for, or -1.
func (m *Monitor) awaitedBy(d *delivery) int {
	if !d.flushed {
		return d.peer
	}
	return m.Ops.MessagePeer() // Shutdown waits like any caller
}

// undelivered describes what d is waiting for.
func (m *Monitor) undelivered(d *delivery) string {
	receiver := "its peers"
	if peer := m.awaitedBy(d); peer >= 0 {
		receiver = m.Describe(peer).String()
	}

	if !d.flushed && m.Ops.Begun() > 0 {
		return fmt.Sprintf("data that rank %d sent up to collective #%d has not reached %s", m.self(), m.Ops.Begun(), receiver)
	}
	text := fmt.Sprintf("messages that rank %d sent have not reached %s", m.self(), receiver)
	if d.stopped && d.shutdownErr != nil {
		text += fmt.Sprintf(" (%v)", d.shutdownErr)
	}
	return text
}

// A delivery flushes the data of collectives while another goroutine shuts down the messages. Neither
// may wait for the other, because a peer may receive them in either order.
type delivery struct {
	flush   func(context.Context) error
	flushed bool
	peer    int // the rank that flush last waited for, or -1

	messages     Messages
	cancel       context.CancelFunc // of Shutdown
	shutdownDone chan struct{}      // closed when Shutdown has returned
	shutdownErr  error              // valid from then on
	stopped      bool
}

// startDelivery returns a delivery, which must be stopped. It uses only the values of ctx.
func startDelivery(ctx context.Context, flush func(context.Context) error, messages Messages) *delivery {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	d := &delivery{
		flush:        flush,
		peer:         -1,
		messages:     messages,
		cancel:       cancel,
		shutdownDone: make(chan struct{}),
	}
	go func() {
		defer close(d.shutdownDone)
		d.shutdownErr = messages.Shutdown(ctx)
	}()
	return d
}

// advance waits until d is complete, the flush fails, ctx is done or timeout has passed. The last two are
// not errors.
func (d *delivery) advance(ctx context.Context, timeout time.Duration) (complete bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	if !d.flushed {
		err := d.flush(ctx)
		if op, ok := errors.AsType[*transport.OpError](err); ok {
			d.peer = op.Peer
		}
		if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		d.flushed = true
	}

	select {
	case <-d.shutdownDone:
		return true, nil
	case <-ctx.Done():
		return false, nil
	}
}

// stop interrupts Shutdown, and reports whether everything has been delivered. It may be called again.
func (d *delivery) stop() (delivered bool) {
	d.cancel()
	<-d.shutdownDone
	d.stopped = true
	return d.flushed && (d.shutdownErr == nil || errors.Is(d.shutdownErr, errs.ErrMismatch))
}

// WatchStoreHost returns a context that is also canceled if the peer that runs the embedded store turns
// out to have crashed, which aborts the group. A closing rank would otherwise wait for the store until the
// peer timeout. It works after Close too. The caller must call stop.
func (m *Monitor) WatchStoreHost(ctx context.Context) (watched context.Context, stop func()) {
	const checkInterval = 50 * time.Millisecond
	ctx, cancel := context.WithCancel(ctx)
	if m.storeHost < 0 {
		return ctx, cancel
	}

	var watching sync.WaitGroup
	watching.Go(func() {
		defer cancel()
		for sleep.For(ctx, checkInterval) {
			if e := m.checkStoreHost(ctx); e != nil {
				m.Publish(e)
				return
			}
		}
	})
	return ctx, func() {
		cancel()
		watching.Wait()
	}
}

// checkStoreHostSoon aborts the group in the background if checkStoreHost finds a failure. A stalled operation
// may have no connection to the store's rank, and the store counts as unreachable only after the peer timeout.
func (m *Monitor) checkStoreHostSoon() {
	if m.storeHost < 0 || m.gen.Store().Connected() {
		return
	}
	if alreadyChecking := m.checking.Swap(true); alreadyChecking {
		return
	}

	m.tasks.Go(func() {
		defer m.checking.Store(false)
		if e := m.checkStoreHost(m.ctx); e != nil {
			m.Publish(e)
		}
	})
}

// checkStoreHost returns an error if the store is embedded in a peer that is gone without having left.
func (m *Monitor) checkStoreHost(ctx context.Context) *errs.RankError {
	host := m.storeHost
	if host < 0 || m.gen.Store().Connected() {
		return nil
	}

	state := m.gen.State()
	e := m.investigate(ctx, &state, host, false)
	if e == nil || !errors.Is(e, transport.ErrPeerLost) {
		return nil
	}
	return e
}

// WithGrace returns a context that is done PublishTimeout after ctx, so that a rank that has run out of
// time can still complete a request to a healthy store.
func WithGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	extended, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(PublishTimeout, cancel) })
	return extended, func() {
		stop()
		cancel()
	}
}
