package health

import (
	"sync"
	"time"
)

// Limit applies a timeout to operations in addition to Config.OpTimeout. Limit(0) removes it.
func (m *Monitor) Limit(timeout time.Duration) {
	m.watchdog.mu.Lock()
	defer m.watchdog.mu.Unlock()
	m.watchdog.limit = timeout
}

// watch polls the running operation until the first error.
func (m *Monitor) watch() {
	m.watchdog.compareAfter = m.firstComparison() // needs no lock, because only this goroutine uses it
	interval := m.pollInterval()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	for {
		start := time.Now()
		select {
		case <-ticker.C:
		case <-m.ctx.Done():
			return
		}

		// A longer gap means that the process was suspended, which is not the operation's fault.
		operation := m.Progress.id()
		elapsed := min(time.Since(start), 2*interval)
		if v := m.watchdog.poll(&m.cfg, operation, elapsed); v.waited > 0 {
			m.handleStall(operation, v)
		}
	}
}

// pollInterval returns an interval that is a small fraction of every enabled timeout.
func (m *Monitor) pollInterval() time.Duration {
	const (
		pollsPerTimeout = 16
		shortest        = time.Millisecond
		longest         = 250 * time.Millisecond
	)
	interval := longest
	for _, timeout := range []time.Duration{m.cfg.WarnAfter, m.cfg.OpTimeout, m.cfg.PeerTimeout} {
		if timeout > 0 {
			interval = min(interval, timeout/pollsPerTimeout)
		}
	}
	return max(interval, shortest)
}

// firstComparison returns the initial value of watchdog.compareAfter. It staggers the ranks, so that
// one status query usually serves all of them.
func (m *Monitor) firstComparison() time.Duration {
	const delayPerRank = 20 * time.Millisecond
	return time.Second + time.Duration(len(m.gen.Members)+m.gen.Self)*delayPerRank
}

// handleStall looks for the reason why an operation is still running at a second or later poll.
func (m *Monitor) handleStall(operation operationID, v verdict) {
	state := m.gen.State()
	if e := m.blameDeparted(&state); e != nil {
		m.Publish(e)
	} else if state.StoreErr != nil {
		m.pingPeers(&state, v.waited)
	}

	switch {
	case v.expired > 0:
		m.reportSlow(operation, v)
	case v.warn || v.compare:
		// A query can take statusTimeout, and polling must continue meanwhile.
		m.tasks.Go(func() {
			m.reporting.Lock()
			defer m.reporting.Unlock()
			m.reportSlow(operation, v)
		})
	}
}

// A watchdog detects slow operations by polling, because arming a timer would take as long as a small
// collective. While consecutive polls find the same operation, its waiting time grows past these
// thresholds:
//
//	compareAfter           the ranks compare their calls; the threshold then doubles
//	warnAt                 the ranks log the straggler; again when the time has doubled
//	OpTimeout, or limit    the group is aborted
type watchdog struct {
	mu           sync.Mutex
	limit        time.Duration // see Monitor.Limit
	compareAfter time.Duration // not reset for the next operation

	// These fields describe the operation that was running at the previous poll.
	operation operationID
	waited    time.Duration // not counting suspensions
	warnAt    time.Duration // positive if warnings are enabled
	queried   bool          // some rank has queried the statuses since the last comparison was due
}

// A verdict is the result of one poll.
type verdict struct {
	waited  time.Duration // 0 unless the same operation was running at the previous poll
	expired time.Duration // the timeout that was exceeded, or 0
	warn    bool          // log the straggler
	compare bool          // compare the ranks' calls
}

// poll accounts elapsed to operation, if that was already running at the previous poll.
func (w *watchdog) poll(cfg *Config, operation operationID, elapsed time.Duration) verdict {
	w.mu.Lock()
	defer w.mu.Unlock()

	if operation == 0 || operation != w.operation {
		w.operation = operation
		w.waited = 0
		w.warnAt = cfg.WarnAfter
		w.queried = false
		return verdict{}
	}
	w.waited += elapsed

	v := verdict{waited: w.waited}
	for _, timeout := range []time.Duration{cfg.OpTimeout, w.limit} {
		if timeout > 0 && w.waited >= timeout {
			v.expired = timeout
		}
	}
	if w.warnAt > 0 && w.waited >= w.warnAt {
		v.warn = true
		w.warnAt = 2 * w.waited
	}

	// Ranks with different arguments can run plans in which no fingerprint is ever sent, for example
	// when each waits for the other as the root. The threshold doubles every time, so a job whose
	// collectives are merely slow sends few queries.
	if !operation.isBatch() && w.waited >= w.compareAfter {
		v.compare = !w.queried
		w.queried = false
		w.compareAfter *= 2
	}
	return v
}

// sawQuery avoids repeating a query or a warning that is already under way.
func (w *watchdog) sawQuery(kind string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	w.queried = true
	if kind == stragglerQuery && w.warnAt > 0 {
		w.warnAt = max(w.warnAt, 2*w.waited)
	}
}
