package record

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

const (
	// Account.Recent covers the previous period and the current one. A period ends once it has lasted
	// periodLength and also has had periodCalls blocking calls. The second condition makes a period cover
	// several steps even if each step takes minutes.
	periodLength = time.Minute
	periodCalls  = 32
)

// A Ledger keeps the [observe.Account] of a process. It is safe for concurrent use.
//
// The Ledger is told when a caller blocks in a [Wait] and when an operation stalls. Both happen only on slow
// paths. While a caller is blocked, time is charged to waiting if the operation is stalled, and otherwise to
// transferring. All other time counts as computing:
//
//	caller      ----------Enter============================Leave----------
//	operation        BeginStall~~~~~~~EndStall    BeginStall~EndStall
//	charged to  computing  | waiting  |      transferring      | computing
//
// In this example, the first stall counts as waiting only from the time at which the caller blocks. The
// second is shorter than MinStall, so it counts as transferring.
type Ledger struct {
	anyBlocked atomic.Bool // blocked is not empty

	mu sync.Mutex
	// blocked holds the waits in which a caller is blocked, except for those that have been overtaken (see
	// overtake.go). Only the last element accrues time, so that concurrent calls are not counted twice. The
	// waits for messages come first and all others after them, each kind with the oldest first. Time thus goes
	// to the newest wait for a collective or control operation, and to a message only if there is no such wait.
	blocked   []*Wait
	accrued   observe.Time  // the time up to which accrue has run
	lastEvent observe.Time  // when a call last began or ended
	gap       time.Duration // since a call last accrued time
	// uncharged is the computing time that Account has not reported yet. addUntimed may still turn it into
	// transferring.
	uncharged time.Duration

	watchEnded            observe.Time // the latest time of Watch.End
	computesBesideWatches bool         // see CollectWatched

	total, previous, current period
	charged                  time.Duration // total time that has been charged as transferring or waiting

	traffic []*traffic // the oldest first
	bytes   int64      // in all tallies
}

// A period holds the totals since start. Whatever time is neither transferring nor waiting is computing.
type period struct {
	start        observe.Time
	calls        uint64
	transferring time.Duration
	longestGap   time.Duration
	waits        map[int]observe.Waits // by launch rank
}

// NewLedger returns a Ledger whose account starts at now.
func NewLedger(now observe.Time) *Ledger {
	return &Ledger{
		accrued:   now,
		lastEvent: now,
		total:     newPeriod(now),
		previous:  newPeriod(now),
		current:   newPeriod(now),
	}
}

func newPeriod(start observe.Time) period {
	return period{start: start, waits: map[int]observe.Waits{}}
}

// Account implements [observe.Accountant].
func (l *Ledger) Account() *observe.Account { return l.accountAt(observe.Now()) }

// accountAt is like Account, with now as the current time.
func (l *Ledger) accountAt(now observe.Time) *observe.Account {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.accrue(now)
	for _, w := range l.blocked {
		w.settle()
	}
	l.uncharged = 0

	a := &observe.Account{Start: l.total.start, Total: l.sum(&l.total)}
	sinceLastCall := l.accrued.Sub(l.lastEvent)
	switch {
	case len(l.blocked) == 0 && sinceLastCall >= periodLength: // only calls that block end a period
		a.Recent = observe.Totals{Computing: sinceLastCall, LongestGap: sinceLastCall}
	case l.previous.start != l.total.start:
		a.Recent = l.sum(&l.previous, &l.current)
	}

	for _, t := range l.traffic {
		a.Traffic = append(a.Traffic, t.report())
	}
	return a
}

// sum returns the totals of consecutive periods, of which the last is still open.
func (l *Ledger) sum(periods ...*period) observe.Totals {
	var t observe.Totals
	waits := map[int]observe.Waits{}
	for _, p := range periods {
		t.Transferring += p.transferring
		t.LongestGap = max(t.LongestGap, p.longestGap)
		for _, w := range p.waits {
			addWaits(waits, w)
		}
	}
	t.Waits = slices.SortedFunc(maps.Values(waits), func(a, b observe.Waits) int {
		return cmp.Or(cmp.Compare(b.Time, a.Time), a.LaunchRank-b.LaunchRank)
	})

	// A call is charged in full to the period in which it ends. The charged time can therefore exceed the length
	// of the periods, which must not make the computing time negative.
	t.Computing = max(l.accrued.Sub(periods[0].start)-t.Elapsed(), 0)
	return t
}

func addWaits(byLaunchRank map[int]observe.Waits, w observe.Waits) {
	w.Add(byLaunchRank[w.LaunchRank])
	byLaunchRank[w.LaunchRank] = w
}

// accrue advances the ledger to now. The time since the previous call goes to the last element of l.blocked,
// or to computing if nothing is blocked. Goroutines read the clock before they lock l.mu, so now may be
// earlier than l.accrued, in which case accrue does nothing.
func (l *Ledger) accrue(now observe.Time) {
	if now <= l.accrued {
		return
	}

	d := now.Sub(l.accrued)
	l.accrued = now
	if n := len(l.blocked); n > 0 {
		l.blocked[n-1].unsettled += d
		l.gap = 0
		return
	}
	l.uncharged += d
	l.gap += d
	l.total.longestGap = max(l.total.longestGap, l.gap)
	l.current.longestGap = max(l.current.longestGap, l.gap)
}

// addEvent records that a call begins or ends, and returns the time since that last happened.
func (l *Ledger) addEvent(now observe.Time) time.Duration {
	l.accrue(now)
	previous := l.lastEvent
	l.lastEvent = l.accrued
	return l.lastEvent.Sub(previous)
}

// block adds w to the blocked waits.
func (l *Ledger) block(w *Wait) {
	i := len(l.blocked)
	for w.isMessage && i > 0 && !l.blocked[i-1].isMessage {
		i--
	}
	l.blocked = slices.Insert(l.blocked, i, w)
	w.isBlocked = true
	l.anyBlocked.Store(true)

	l.current.calls++
	if l.current.calls >= periodCalls && l.accrued.Sub(l.current.start) >= periodLength {
		l.previous = l.current
		l.current = newPeriod(l.accrued)
	}
}

// unblock undoes block.
func (l *Ledger) unblock(w *Wait) {
	i := slices.Index(l.blocked, w)
	l.blocked = slices.Delete(l.blocked, i, i+1)
	w.isBlocked = false
	if len(l.blocked) == 0 {
		l.anyBlocked.Store(false)
	}
}

// addUntimed moves d from computing to transferring. d is the estimated time of calls that were not timed,
// and that have therefore counted as computing so far.
func (l *Ledger) addUntimed(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// The totals of Account must never decrease, so take only computing time that it has not reported yet.
	d = min(d, l.uncharged)
	l.uncharged -= d
	l.chargeTransfer(d)
}

func (l *Ledger) chargeTransfer(d time.Duration) {
	l.charged += d
	l.total.transferring += d
	l.current.transferring += d
}

func (l *Ledger) chargeWait(w observe.Waits) {
	l.charged += w.Time
	addWaits(l.total.waits, w)
	addWaits(l.current.waits, w)
}
