package health

import (
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// A clock measures for how long one operation has been waiting. The watchdog advances it at each poll.
// Operations do not set timers themselves, because that would take as long as a small operation. A warning is
// due after WarnAfter, and again whenever the waiting time has doubled.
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

// A collectiveClock is the clock of the running collective. Besides warnings and timeouts, it makes the ranks
// compare their calls once the collective has waited for compareAfter.
type collectiveClock struct {
	mu           sync.Mutex
	compareAfter time.Duration // not reset for the next collective

	// These fields describe the collective that was running at the previous poll.
	seq     uint64
	clock   clock
	queried bool // some rank has compared this collective since the last comparison was due
}

// poll accounts elapsed to collective seq, if that was already running at the previous poll. seq is 0 if
// none is running.
func (c *collectiveClock) poll(cfg *Config, seq uint64, elapsed time.Duration) verdict {
	c.mu.Lock()
	defer c.mu.Unlock()

	if seq == 0 || seq != c.seq {
		c.seq = seq
		c.clock = newClock(cfg)
		c.queried = false
		return verdict{}
	}

	v := c.clock.advance(elapsed, cfg.OpTimeout)

	// Mismatched calls are normally detected by the fingerprint that accompanies the data. But if two ranks each
	// take the other for the root of a Broadcast, both wait and neither sends anything. A collective that waits
	// for long therefore makes the ranks compare their calls through the store. The threshold doubles every time,
	// so a job whose collectives are merely slow sends few queries.
	if v.waited >= c.compareAfter {
		v.compare = !c.queried
		c.queried = false
		c.compareAfter *= 2
	}
	return v
}

// sawQuery notes a query that some rank has posted, so that this rank does not ask the same again. If the query
// covers the running collective, this rank skips its next comparison. If the query looks for a straggler, this
// rank postpones its own warning.
func (c *collectiveClock) sawQuery(asked *query) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if asked.History.includes(c.seq) {
		c.queried = true
	}
	if asked.Straggler && c.clock.warnAt > 0 {
		c.clock.warnAt = max(c.clock.warnAt, 2*c.clock.waited)
	}
}

// A messageClock is the clock of one send, receive or probe. It starts again from zero when this process begins
// a collective in any related group, or when data moves to or from the peer. A receive for a rare message, such
// as a request to stop, can thus wait without a timeout for as long as the job makes progress.
type messageClock struct {
	clock
	collectives, activity uint64 // when it started
}

// A peerClock measures for how long the program has waited or polled for one peer without any data moving.
// Unlike a messageClock, it does not start again when a collective begins.
type peerClock struct {
	activity  uint64 // when it started
	quiet     time.Duration
	shrinking time.Duration // the part of quiet in which the peer was known to be in Shrink, or excluded by it
}

// An activityClock measures the time since the program's latest call. A small call that completes without waiting does
// not pass through the ledger, and leaves no trace but a counter. If that counter has grown between two polls, the call
// counts as made at the earlier poll. It is safe for concurrent use.
type activityClock struct {
	mu       sync.Mutex
	calls    uint64       // at the previous poll
	polled   observe.Time // the time of the previous poll
	lastCall observe.Time
}

// poll takes the current value of the counter, and returns the time since the latest call.
func (c *activityClock) poll(calls uint64) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()

	if calls > c.calls {
		c.calls = calls
		c.lastCall = c.polled
	}
	c.polled = observe.Now()
	return c.polled.Sub(c.lastCall)
}
