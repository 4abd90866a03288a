package lane

import "sync/atomic"

// The latencies of a fakeMachine.
const (
	hitTicks    = 50
	nearTicks   = 130
	farTicks    = 420
	memoryTicks = 450
)

// A fakeMachine times loads without a real clock.
type fakeMachine struct {
	ticks      int // of a load of a reader's counter
	overhead   int // added to every load
	interrupts int // number of upcoming loads that take very long

	calibrated       *uint64 // the word that was evicted last
	cached           bool    // it has been loaded since
	loads, evictions int
}

func newFakeMachine(ticks int) *fakeMachine { return &fakeMachine{ticks: ticks} }

func (m *fakeMachine) clock() *clock { return newClock(m.load, m.evict) }

func (m *fakeMachine) evict(p *uint64) {
	m.evictions++
	m.calibrated = p
	m.cached = false
}

func (m *fakeMachine) load(p *uint64) (value uint64, ticks int) {
	m.loads++
	switch {
	case p != m.calibrated:
		ticks = m.ticks
	case m.cached:
		ticks = hitTicks
	default:
		ticks = memoryTicks
		m.cached = true
	}

	if m.interrupts > 0 {
		m.interrupts--
		ticks += 100 * memoryTicks
	}
	return atomic.LoadUint64(p), ticks + m.overhead
}
