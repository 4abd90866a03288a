package trace

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/engine/account"
	"github.com/ringo-ccl/ringo/observe"
)

// SampleInterval is the distance between the small collectives that are timed to estimate the time of the
// others. It is prime, so that the sample does not follow the period of a program.
const SampleInterval = 251

// timing is the part of a Tracer that times the running collective as a whole, and charges it to the account.
type timing struct {
	// InBackground is set while the goroutine that runs the collective is not one of the application's. Its
	// time then counts only while a caller is blocked in Account.
	InBackground bool

	start    atomic.Int64 // an observe.Time; see Start
	call     account.Call
	attached bool

	// These fields describe the running collective.
	timedFromStart bool // by BeginTiming
	isSample       bool // it stands for SampleInterval untimed ones
	longest        observe.Stall
}

// Attach begins the accounting. Nothing is timed before, as during the bootstrap.
func (t *Tracer) Attach(g *account.Group) {
	t.call.Init(g, account.Collective)
	t.attached = true
}

// Account returns the call in which the callers of the group's collectives block.
func (t *Tracer) Account() *account.Call { return &t.call }

// Start returns the time since which the running collective has been timed, or 0.
func (t *Tracer) Start() observe.Time { return observe.Time(t.start.Load()) }

// BeginTiming times the running collective from now on. networkBytes is its size if it involves other hosts,
// and otherwise 0.
func (t *Tracer) BeginTiming(networkBytes int) {
	t.timedFromStart = true
	t.call.ExpectNetwork(networkBytes)
	t.beginTiming(observe.Now())
}

// BeginSample is like BeginTiming for one in SampleInterval of the collectives that are too small for that.
func (t *Tracer) BeginSample() {
	t.isSample = true
	t.beginTiming(observe.Now())
}

func (t *Tracer) beginTiming(now observe.Time) {
	if t.start.CompareAndSwap(0, int64(now)) && !t.InBackground {
		t.call.Enter(now)
	}
}

// SetWaitingFor ends the current stall, if any, and begins one if rank is not negative. A collective that
// stalls is timed, however small it is.
func (t *Tracer) SetWaitingFor(rank int) {
	if t == nil || !t.attached {
		return
	}

	// A small collective has only microseconds of work left, so its stall may last until the next one or the end.
	// That saves a reading of the clock.
	if rank < 0 && !t.timedFromStart {
		return
	}

	now := observe.Now()
	t.endStall(now)
	if rank < 0 {
		return
	}

	if t.Start() == 0 {
		t.beginTiming(now)
	}
	t.isSample = false // the collectives that stall are all timed, so it stands only for itself
	t.call.BeginStall(rank, now)
}

func (t *Tracer) endStall(now observe.Time) {
	if !t.call.Stalled() {
		return
	}
	stall := t.call.EndStall(now)
	if stall.Start == 0 {
		return
	}

	if stall.Peer == t.longest.Peer && stall.Start == t.longest.End { // a wakeup has interrupted it
		stall.Start = t.longest.Start
	}
	if stall.End.Sub(stall.Start) > t.longest.End.Sub(t.longest.Start) {
		t.longest = stall
	}
}

// EndTiming ends the timing of the running collective, and returns its longest stall.
func (t *Tracer) EndTiming(now observe.Time) observe.Stall {
	t.endStall(now)
	if !t.InBackground {
		t.call.Leave(now)
	}

	// A longer sample has been interrupted, by the scheduler or by the setup of a first call.
	if d := now.Sub(t.Start()); t.isSample && !t.InBackground && d < account.MinStall {
		t.call.AddUntimed((SampleInterval - 1) * d)
	}
	t.isSample = false
	t.timedFromStart = false
	t.call.ExpectNetwork(0)
	t.start.Store(0)

	longest := t.longest
	t.longest = observe.Stall{}
	return longest
}
