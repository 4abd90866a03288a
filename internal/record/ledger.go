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
	// A period of Account.Recent ends after this time and this number of calls. The calls make it cover
	// several steps of a job whose steps are long.
	periodLength = time.Minute
	periodCalls  = 32
)

// A Ledger keeps the [observe.Account] of a process. It is safe for concurrent use.
//
// It learns when callers block and when operations stall, which both happen only on slow paths. Whatever
// time it is not told about is computing:
//
//	caller      ----------Enter============================Leave----------
//	operation        BeginStall~~~~~~~EndStall    BeginStall~EndStall
//	charged to  computing  | waiting  |      transferring      | computing
//
// The second stall is too short to count. The first counts only from the time at which the caller blocks.
type Ledger struct {
	anyBlocked atomic.Bool // blocked is not empty

	mu sync.Mutex
	// blocked holds the waits that have callers and have not been overtaken: first those for messages, and otherwise
	// the oldest first. Only the last accrues time, so that concurrent calls do not count twice.
	blocked   []*Wait
	accrued   observe.Time  // up to when that has happened
	lastEvent observe.Time  // when a call last began or ended
	gap       time.Duration // since a call last accrued time
	// uncharged is the computing time since the latest call of Account, from which estimates may be taken.
	uncharged time.Duration

	watchEnded            observe.Time // the latest time of Watch.End
	computesBesideWatches bool         // see CollectWatched

	total, previous, current period
	charged                  time.Duration // as transferring or waiting

	traffic []*traffic // the oldest first
	bytes   int64      // in all tallies
}

// A period holds the totals since start. Its computing time is the remainder.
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

	// A call is charged to the period in which it ends, so the sum can exceed the length of a period.
	t.Computing = max(l.accrued.Sub(periods[0].start)-t.Elapsed(), 0)
	return t
}

func addWaits(byLaunchRank map[int]observe.Waits, w observe.Waits) {
	w.Add(byLaunchRank[w.LaunchRank])
	byLaunchRank[w.LaunchRank] = w
}

// accrue gives the time up to now to the last blocked wait. Goroutines read the clock before they lock
// l.mu, so now may lie in the past.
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

// addUntimed charges d as transferring, for calls that have not used a Wait.
func (l *Ledger) addUntimed(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()

	// An estimate must not take back computing time that Account has reported.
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
