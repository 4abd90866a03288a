package allreduce

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/wire"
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

// progress tracks the running operation of a group. Only the holder of Group.mu writes it; any
// goroutine may read it.
type progress struct {
	// word packs the number of collectives started (bits 9 and up), the kind of the latest one (bits
	// 1 to 8) and isRunning, so that starting or ending a collective takes one atomic store.
	word atomic.Uint64
	// batches is twice the number of completed point-to-point batches, plus 1 while one is running.
	// Batches are counted separately because not all ranks take part in them.
	batches atomic.Uint64
	// calls holds the fingerprints of the latest collectives, by sequence number modulo callHistory.
	calls [callHistory]atomic.Pointer[wire.Fingerprint]
}

// callHistory limits how many collectives a rank can be ahead of a stalled peer for their calls to
// be compared.
const callHistory = 64

const isRunning = 1

// begin marks a collective as running and returns its sequence number, starting at 1.
func (p *progress) begin(call *wire.Fingerprint) (seq uint64) {
	seq = p.begun() + 1
	if slot := &p.calls[seq%callHistory]; slot.Load() != call { // a load is cheaper than a store
		slot.Store(call)
	}
	p.word.Store(seq<<9 | uint64(call.Collective)<<1 | isRunning)
	return seq
}

// call returns the fingerprint of collective seq, or nil if it has not begun or is too old.
func (p *progress) call(seq uint64) *wire.Fingerprint {
	if seq == 0 || seq > p.begun() {
		return nil
	}
	call := p.calls[seq%callHistory].Load()
	if p.begun()+1 >= seq+callHistory { // begin overwrites a slot before it increments the count
		return nil
	}
	return call
}

func (p *progress) end() { p.word.Store(p.word.Load() &^ isRunning) }

// begun returns the number of collectives started.
func (p *progress) begun() uint64 { return p.word.Load() >> 9 }

// running returns the sequence number of the running collective, or 0.
func (p *progress) running() uint64 {
	if w := p.word.Load(); w&isRunning != 0 {
		return w >> 9
	}
	return 0
}

// runningBatch returns the sequence number of the running point-to-point batch, or 0.
func (p *progress) runningBatch() uint64 {
	if n := p.batches.Load(); n&1 != 0 {
		return n/2 + 1
	}
	return 0
}

// operation returns the name and sequence number of the running collective or batch, or zero
// values.
func (p *progress) operation() (name string, seq uint64) {
	if n := p.runningBatch(); n != 0 {
		return collectiveName(wire.P2P), n
	}
	return p.name(), p.running()
}

// name returns the name of the running collective, or "".
func (p *progress) name() string {
	if w := p.word.Load(); w&isRunning != 0 {
		return collectiveName(uint8(w >> 1))
	}
	return ""
}
