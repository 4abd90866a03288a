package health

import (
	"sync"
	"time"
)

// watch polls the running operations until the first error.
func (m *Monitor) watch() {
	m.watchdog.compareAfter = m.firstComparison() // needs no lock, because only this goroutine uses it
	interval := m.pollInterval()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	var messages messageClocks
	for {
		start := time.Now()
		select {
		case <-ticker.C:
		case <-m.ctx.Done():
			return
		}

		// A longer gap means that the process was suspended, which is not the operations' fault.
		elapsed := min(time.Since(start), 2*interval)
		seq := m.Ops.Running()
		if v := m.watchdog.poll(&m.cfg, seq, elapsed); v.waited > 0 {
			m.checkStoreHostSoon()
			m.handleStall(seq, v)
		}
		messages = m.pollMessages(messages, elapsed)
	}
}

// pollInterval returns an interval that is a small fraction of every enabled timeout.
func (m *Monitor) pollInterval() time.Duration {
	const (
		pollsPerTimeout = 16
		shortest        = time.Millisecond
		longest         = 250 * time.Millisecond
	)
	interval := longest * time.Duration(m.host.Crowding())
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

// handleStall looks for the reason why collective seq is still running at a second or later poll.
func (m *Monitor) handleStall(seq uint64, v verdict) {
	state := m.gen.State()
	if e := m.blameDeparted(&state); e != nil {
		m.Publish(e)
	} else if state.StoreErr != nil {
		m.pingPeers(&state, m.Ops.WaitingFor(), v.waited)
	} else {
		m.pingSuspects(&state)
	}

	switch {
	case v.expired > 0:
		m.reportSlow(seq, v)
	case v.warn || v.compare:
		// A query can take statusTimeout, and polling must continue meanwhile.
		m.tasks.Go(func() {
			m.reporting.Lock()
			defer m.reporting.Unlock()
			m.reportSlow(seq, v)
		})
	}
}

// A clock measures for how long one operation has been waiting. It advances by polling, because arming a
// timer would take as long as a small operation. A warning is due after WarnAfter, and again whenever the
// time has doubled.
type clock struct {
	waited time.Duration // not counting suspensions
	warnAt time.Duration // positive if warnings are enabled
}

func newClock(cfg *Config) clock { return clock{warnAt: cfg.WarnAfter} }

// A verdict is the result of one poll.
type verdict struct {
	waited  time.Duration // 0 unless the operation was already waiting at the previous poll
	expired time.Duration // the timeout that was exceeded, or 0
	warn    bool          // log the straggler
	compare bool          // compare the ranks' calls
}

// advance adds elapsed to c. timeout applies if it is positive.
func (c *clock) advance(elapsed, timeout time.Duration) verdict {
	c.waited += elapsed

	v := verdict{waited: c.waited}
	if timeout > 0 && c.waited >= timeout {
		v.expired = timeout
	}
	if c.warnAt > 0 && c.waited >= c.warnAt {
		v.warn = true
		c.warnAt = 2 * c.waited
	}
	return v
}

// A watchdog has the clock of the running collective. Besides warnings and timeouts, it makes the ranks
// compare their calls once the collective has waited for compareAfter.
type watchdog struct {
	mu           sync.Mutex
	compareAfter time.Duration // not reset for the next collective

	// These fields describe the collective that was running at the previous poll.
	seq     uint64
	clock   clock
	queried bool // some rank has queried the statuses since the last comparison was due
}

// poll accounts elapsed to collective seq, if that was already running at the previous poll. seq is 0 if
// none is running.
func (w *watchdog) poll(cfg *Config, seq uint64, elapsed time.Duration) verdict {
	w.mu.Lock()
	defer w.mu.Unlock()

	if seq == 0 || seq != w.seq {
		w.seq = seq
		w.clock = newClock(cfg)
		w.queried = false
		return verdict{}
	}

	v := w.clock.advance(elapsed, cfg.OpTimeout)

	// Ranks with different arguments can run plans in which no fingerprint is ever sent, for example
	// when each waits for the other as the root. The threshold doubles every time, so a job whose
	// collectives are merely slow sends few queries.
	if v.waited >= w.compareAfter {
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
	if kind == stragglerQuery && w.clock.warnAt > 0 {
		w.clock.warnAt = max(w.clock.warnAt, 2*w.clock.waited)
	}
}
