package pipeline

import (
	"context"
	"runtime"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/spinwait"
	"github.com/ringo-ccl/ringo/transport"
)

// A mixedWaiter holds what a flow with local routes needs to wait for the transport and for the local
// ranks at once.
type mixedWaiter struct {
	spinner  spinwait.Spinner
	spins    bool // false if sleep does its own spinning
	bulkSpin time.Duration
	sleep    func(context.Context) error
	wake     func()
}

const (
	// socketBulkSpin limits spinning in flows with large messages. It covers the gaps between them on a
	// fast link, and wastes little CPU time on a slow one.
	socketBulkSpin = 30 * time.Microsecond
	// maxIdleYields is high because a wakeup by a local peer takes two context switches.
	maxIdleYields = 8
)

func newMixedWaiter(tr transport.Transport, localRanks int) mixedWaiter {
	w := mixedWaiter{
		spinner:  spinwait.Spinner{Oversubscribed: localRanks > runtime.NumCPU(), MaxIdleYields: maxIdleYields},
		bulkSpin: socketBulkSpin, sleep: tr.Wait, wake: tr.Wake,
	}
	if s, ok := tr.(interface{ Sleep(context.Context) error }); ok {
		w.spins, w.sleep = true, s.Sleep
	}
	if tr.Caps().PinsMemory { // no socket buffer hides the latency of a wakeup
		w.bulkSpin = transport.SpinDuration
	}
	return w
}

// wait blocks until the flow may be able to progress.
func (l *loop) wait(ctx context.Context) error {
	sleep := l.tr.Wait
	if l.program.Mixed() {
		if n, err := l.spin(); n > 0 || err != nil {
			return err
		}
		l.node.SharedMemory.OnPeerWake(l.waiter.wake)
		defer l.node.SharedMemory.OnPeerWake(nil)
		if n, err := l.progress(); n > 0 || err != nil {
			return err
		}
		sleep = l.waiter.sleep
	}
	l.control.SetWaitingFor(l.blockedOn())
	if err := sleep(ctx); err != nil {
		return l.control.CauseOr(ctx, err)
	}
	return nil
}

// spin calls progress until it finds an event, for a bounded time.
func (l *loop) spin() (events int, err error) {
	s := &l.waiter.spinner
	s.MaxSpin = transport.SpinDuration
	if l.job.MaxChunkLen >= minHierarchicalSubChunk {
		s.MaxSpin = l.waiter.bulkSpin
	}
	defer s.End()
	for again := s.Begin() && l.waiter.spins; again && events == 0 && err == nil; {
		again = s.Yield()
		events, err = l.progress()
		s.ExcludeWork()
	}
	return events, err
}

// blockedOn returns a rank with an outstanding receive, or else one with an outstanding send, or else
// a local rank with which messages remain to be exchanged, or -1.
func (l *loop) blockedOn() int {
	for _, c := range l.recvs {
		if c.local == nil && c.inFlight > 0 {
			return c.peer
		}
	}
	for _, c := range l.recvs {
		if c.local == nil && l.connections.fingerprints.pending > 0 {
			return c.peer
		}
	}
	for _, c := range l.sends {
		if c.inFlight > 0 {
			return c.peer
		}
	}
	return l.blockedOnLocal()
}

func (l *loop) blockedOnLocal() int {
	for _, c := range l.recvs {
		if c.local == nil || c.local.next() < c.local.PeerCount() {
			continue
		}
		if w, _, _, _ := l.nextSubChunk(c); w != nil {
			return c.peer
		}
	}
	for _, c := range l.sends {
		if c.local != nil && len(c.local.pending) > 0 {
			return c.peer
		}
	}
	return -1
}
