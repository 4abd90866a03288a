package health

import (
	"sync"
	"time"
)

// A watchdog detects slow operations by polling, because arming a timer would take as long as a small
// collective.
type watchdog struct {
	mu           sync.Mutex
	operation    uint64        // at the previous poll; see Progress.id
	waited       time.Duration // for that operation, not counting suspensions
	warnAt       time.Duration
	limit        time.Duration // see Monitor.Limit
	compareAfter time.Duration // how long a collective runs before the ranks compare their calls
	queried      bool          // some rank has queried the statuses during this operation
}

// A verdict is the result of one poll.
type verdict struct {
	waited        time.Duration
	expired       time.Duration // the timeout that was exceeded, or 0
	warn, compare bool
}

// Limit applies a timeout to operations in addition to Config.OpTimeout. Limit(0) removes it.
func (m *Monitor) Limit(timeout time.Duration) {
	m.watchdog.mu.Lock()
	defer m.watchdog.mu.Unlock()
	m.watchdog.limit = timeout
}

// watch polls the running operation until the first error.
func (m *Monitor) watch() {
	const pollsPerTimeout, longest = 16, 250 * time.Millisecond
	interval := longest
	for _, timeout := range []time.Duration{m.cfg.WarnAfter, m.cfg.OpTimeout, m.cfg.PeerTimeout} {
		if timeout > 0 {
			interval = min(interval, max(timeout/pollsPerTimeout, time.Millisecond))
		}
	}
	// Stagger the ranks so that one status query usually serves all of them.
	m.watchdog.compareAfter = time.Second + time.Duration(len(m.gen.Members)+m.gen.Self)*20*time.Millisecond
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	var reporting sync.Mutex
	for last := time.Now(); ; last = time.Now() {
		select {
		case <-ticker.C:
		case <-m.ctx.Done():
			return
		}
		operation := m.Progress.id()
		v := m.watchdog.poll(&m.cfg, operation, min(time.Since(last), 2*interval)) // a longer gap is a suspension
		if v.waited == 0 {
			continue
		}
		s := m.gen.State()
		if e := m.deserter(&s); e != nil {
			m.Publish(e)
		} else if s.StoreErr != nil {
			m.pingPeers(&s, v.waited)
		}
		if v.expired > 0 {
			m.reportSlow(operation, v)
		} else if v.warn || v.compare {
			m.tasks.Go(func() {
				reporting.Lock()
				defer reporting.Unlock()
				m.reportSlow(operation, v)
			})
		}
	}
}

// poll accounts elapsed to operation, if that was already running at the previous poll.
func (w *watchdog) poll(cfg *Config, operation uint64, elapsed time.Duration) (v verdict) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if operation == 0 || operation != w.operation {
		w.operation, w.waited, w.warnAt, w.queried = operation, 0, cfg.WarnAfter, false
		return v
	}
	w.waited += elapsed
	v.waited = w.waited
	for _, timeout := range []time.Duration{cfg.OpTimeout, w.limit} {
		if timeout > 0 && w.waited >= timeout {
			v.expired = timeout
		}
	}
	if v.warn = w.warnAt > 0 && w.waited >= w.warnAt; v.warn {
		w.warnAt = 2 * w.waited
	}
	// Ranks with different arguments can run plans in which no fingerprint is ever sent, for example
	// when each waits for the other as the root. The threshold doubles every time, so a job whose
	// collectives are merely slow sends few queries.
	if operation&batchBit == 0 && w.waited >= w.compareAfter {
		v.compare, w.queried = !w.queried, false
		w.compareAfter *= 2
	}
	return v
}

// sawQuery avoids repeating a query or a warning that is already under way.
func (w *watchdog) sawQuery(kind string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queried = true; kind == stragglerQuery && w.warnAt > 0 {
		w.warnAt = max(w.warnAt, 2*w.waited)
	}
}
