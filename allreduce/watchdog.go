package allreduce

import (
	"sync"
	"time"
)

// A watchdog detects slow operations by polling the group's progress. A timer per operation would
// cost as much as a small collective.
type watchdog struct {
	warnAfter, timeout time.Duration // 0 means disabled

	mu          sync.Mutex
	timer       *time.Timer
	stopped     bool
	seq         uint64        // the operation seen at the last poll, or 0
	since       time.Time     // when that operation was first seen
	nextWarning time.Duration // running time at which to warn next

	compareAfter time.Duration // how long a collective runs before the ranks compare their calls
	queries      int           // status queries seen at the last comparison
}

// pollsPerTimeout is the minimum number of polls within WarnAfter or OpTimeout.
const pollsPerTimeout = 16

// start starts polling g.
func (w *watchdog) start(g *Group) {
	w.warnAfter, w.timeout = max(0, g.cfg.WarnAfter), max(0, g.cfg.OpTimeout)
	// Stagger the ranks so that one status query usually serves all of them.
	w.compareAfter = time.Second + time.Duration(g.cfg.WorldSize+g.cfg.Rank)*20*time.Millisecond
	interval := 250 * time.Millisecond
	for _, limit := range []time.Duration{w.warnAfter, w.timeout} {
		if limit > 0 {
			interval = min(interval, max(limit/pollsPerTimeout, time.Millisecond))
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer = time.AfterFunc(interval, func() {
		seq, batch := g.progress.running(), g.progress.runningBatch()
		switch waited, warn, expired := w.poll(seq | batch<<32); {
		case batch != 0 && (warn || expired):
			g.reportSlowBatch(batch, waited, expired)
		case expired:
			g.abortOnTimeout(seq)
		case warn:
			g.warnStraggler(seq, waited)
		case seq != 0 && g.cfg.WorldSize > 1:
			w.compareIfStalled(g, seq, waited)
		}
		w.rearm(interval)
	})
}

// poll records that operation seq is running. It returns the time since seq was first seen, and
// whether a warning is due or the timeout has expired.
func (w *watchdog) poll(seq uint64) (waited time.Duration, warn, expired bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if seq != w.seq {
		w.seq, w.since, w.nextWarning = seq, time.Now(), w.warnAfter
		return 0, false, false
	}
	if seq == 0 {
		return 0, false, false
	}
	waited = time.Since(w.since)
	if warn = w.nextWarning > 0 && waited >= w.nextWarning; warn {
		w.nextWarning = 2 * waited
	}
	return waited, warn, w.timeout > 0 && waited >= w.timeout
}

// compareIfStalled compares the ranks' calls through the store once collective seq has run for
// longer than usual. Ranks with different arguments can run plans in which no fingerprint is ever
// sent, for example when each waits for the other as the root. The threshold doubles every time, so
// a job whose collectives are merely slow sends few queries.
func (w *watchdog) compareIfStalled(g *Group, seq uint64, waited time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped || waited < w.compareAfter {
		return
	}
	w.compareAfter *= 2
	seen := w.queries
	if w.queries = g.queries.count(); w.queries <= seen { // no other rank has asked since
		w.queries++
		g.watchers.Go(func() { g.compareCalls(seq, g.queryStatus(mismatchQuery, seq)) })
	}
}

// postponeWarning is called when any rank starts looking for a straggler, to avoid duplicate
// warnings.
func (w *watchdog) postponeWarning() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.seq != 0 && w.nextWarning > 0 {
		w.nextWarning = max(w.nextWarning, 2*time.Since(w.since))
	}
}

func (w *watchdog) rearm(interval time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.stopped {
		w.timer.Reset(interval)
	}
}

func (w *watchdog) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	if w.timer != nil {
		w.timer.Stop()
	}
}
