package allreduce

import (
	"sync"
	"time"
)

// watchdog notices a collective that takes long. It looks now and then at which one is running, so that
// collectives themselves need no timer: setting one takes as long as a small collective does.
type watchdog struct {
	warnAfter, timeout time.Duration // 0: never

	mu          sync.Mutex
	timer       *time.Timer
	stopped     bool
	seq         uint64        // what was seen last, 0 for nothing
	since       time.Time     // when it was seen first
	nextWarning time.Duration // how long it may take until people are told, again

	compareAfter time.Duration // how long a collective runs before the ranks compare their calls
	queries      int           // status queries seen at the last comparison
}

// pollsPerTimeout is how often it looks within the shorter of its times.
const pollsPerTimeout = 16

// start begins to watch g.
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

// poll says for how long operation seq, which runs now, has been seen, and whether that is too long:
// for people not to be told, or for the group to go on.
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

// postponeWarning says that another rank is finding out who is late: one complaint is enough for all.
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
