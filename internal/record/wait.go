package record

import (
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// MinStall is the shortest stall that counts as waiting. Shorter ones are the latency of the network, or the
// time that a peer needs for its part of the transfer.
const MinStall = 100 * time.Microsecond

// A Wait stands for something in which the application's goroutines block: the collectives of a group, a
// control operation, or one transfer of messages. Its callers are the goroutines between Enter and Leave.
// Independently of them, whoever runs the operation reports its stalls with BeginStall and EndStall; see
// [Ledger] for how the two combine. A Wait is safe for concurrent use, and must not be copied.
type Wait struct {
	log       *Log
	isMessage bool

	// These fields describe the current stall. Most stalls are too short to count, and take no lock.
	stallStart atomic.Int64 // an observe.Time, or 0 if there is no stall
	stallPeer  atomic.Int32
	extraStall atomic.Int64 // a time.Duration, in addition to MinStall

	// The Ledger's lock guards these fields.
	callers        int // including the watches that count as blocked
	watches        int
	since          observe.Time  // since when it has had callers or watches without a break
	isBlocked      bool          // it is in Ledger.blocked
	computedBeside time.Duration // see Ledger.CountCall
	callsBeside    int
	unsettled      time.Duration // accrued, but not yet charged
	charged        time.Duration // already charged as waiting for the stall that began at chargedFor
	chargedFor     observe.Time
}

// Init prepares a Wait that has no callers for the messages of l.
func (w *Wait) Init(l *Log) {
	w.log = l
	w.isMessage = true
}

// Enter records that a caller blocks in w.
func (w *Wait) Enter(now observe.Time) {
	l := w.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	w.enter(now)
}

// enter is Enter for a caller that holds the Ledger's lock.
func (w *Wait) enter(now observe.Time) {
	w.attend(now)
	w.callers++
	w.computedBeside = 0
	w.callsBeside = 0

	l := w.log.ledger
	l.addEvent(now)
	if !w.isBlocked {
		l.block(w)
	}
}

// attend sets w.since if nobody has been waiting for w. Call it before adding a caller or a watch. The caller
// holds the Ledger's lock.
func (w *Wait) attend(now observe.Time) {
	if w.callers+w.watches == 0 {
		w.since = now
	}
}

// awaitedSince returns since when w has had callers or watches, or 0.
func (w *Wait) awaitedSince() observe.Time {
	l := w.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	if w.callers+w.watches == 0 {
		return 0
	}
	return w.since
}

// Leave records that a caller of Enter continues.
func (w *Wait) Leave(now observe.Time) {
	l := w.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	w.leave(now)
}

// leave is Leave for a caller that holds the Ledger's lock.
func (w *Wait) leave(now observe.Time) {
	l := w.log.ledger
	l.addEvent(now)
	w.settle()

	w.callers--
	if w.callers == 0 && w.isBlocked {
		l.unblock(w)
	}
}

// expectNetwork raises the threshold from which a stall counts as waiting. Between hosts, a message of n
// bytes takes time to arrive even if no rank is late. expectNetwork adds that time, at an assumed 1 Gbit/s,
// to MinStall. An n of 0 restores the normal threshold.
func (w *Wait) expectNetwork(n int) {
	const (
		perByte  = 8 * time.Nanosecond // 1 Gbit/s
		maxBytes = 1 << 20             // a longer message wakes both sides as its parts arrive
	)
	if extra := int64(perByte) * int64(min(n, maxBytes)); extra != w.extraStall.Load() {
		w.extraStall.Store(extra)
	}
}

// Stalled reports whether a stall has begun and not ended.
func (w *Wait) Stalled() bool { return w.stallStart.Load() != 0 }

// BeginStall records that the operation cannot progress without peer. peer is a rank of the group, or
// observe.AnyPeer if the rank is unknown. A rank that waits for its own GPU passes its own number. There must
// be no current stall.
func (w *Wait) BeginStall(peer int, now observe.Time) {
	w.SetPeer(peer)
	w.stallStart.Store(int64(now))
}

// SetPeer corrects the peer of the current stall.
func (w *Wait) SetPeer(peer int) {
	if int32(peer) != w.stallPeer.Load() {
		w.stallPeer.Store(int32(peer))
	}
}

// EndStall ends the current stall and returns it. The result is zero if there was none, or if it was too short
// to count.
func (w *Wait) EndStall(now observe.Time) observe.Stall {
	stall := w.stall(now)
	if stall.Start == 0 {
		w.stallStart.Store(0)
		return stall
	}

	l := w.log.ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	// The end of a stall counts as the return of a waiting caller. That caller may not wake before another rank asks
	// for the status of this process, which would then seem to have been in no call since the wait began.
	if w.callers > 0 {
		l.addEvent(now)
	}

	l.accrue(now)
	w.settle()
	w.stallStart.Store(0)
	return stall
}

// stall returns the current stall if it has lasted long enough by now to count as waiting, and otherwise
// zero.
func (w *Wait) stall(now observe.Time) observe.Stall {
	start := observe.Time(w.stallStart.Load())
	if start == 0 || now.Sub(start) < MinStall+time.Duration(w.extraStall.Load()) {
		return observe.Stall{}
	}
	return observe.Stall{Peer: int(w.stallPeer.Load()), Start: start, End: now}
}

// settle charges the accrued time. The part that overlaps with the current stall is waiting, and the rest is
// transferring. The caller holds the Ledger's lock.
func (w *Wait) settle() {
	l := w.log.ledger
	stall := w.stall(l.accrued)
	if stall.Start != w.chargedFor {
		w.chargedFor = stall.Start
		w.charged = 0
	}

	waited := min(stall.End.Sub(stall.Start)-w.charged, w.unsettled)
	waited = max(waited, 0)

	l.chargeTransfer(w.unsettled - waited)
	w.unsettled = 0
	if waited == 0 {
		return
	}

	isFirstPart := w.charged == 0
	w.charged += waited
	if stall.Peer == w.log.group.Rank { // its own GPU or goroutine is computing
		return
	}

	waits := observe.Waits{LaunchRank: w.log.group.LaunchRankOf(stall.Peer), Time: waited, Longest: w.charged}
	if w.isMessage {
		waits.InMessages = waited
	}
	if isFirstPart {
		waits.Count = 1
	}
	l.chargeWait(waits)
}
