package account

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/observe"
)

// A Group tells a Call where to charge its time, and counts the operations of a group. Its exported fields are
// constant.
type Group struct {
	Ledger      *Ledger
	Rank        int   // of this process
	LaunchRanks []int // by rank

	counters
	traffic *traffic // see Open

	scores map[source]int // guarded by the Ledger's lock; see backgroundScore
}

// Kind says what a Call waits for.
type Kind uint8

// The kinds of calls.
const (
	Collective Kind = iota
	Send            // messages, of which at least one is a send
	Receive         // only receives and probes
)

// MinStall is the shortest stall that counts as waiting. Shorter ones are the latency of the network, or the
// time that a peer needs for its part of the transfer.
const MinStall = 100 * time.Microsecond

// A Call is something in which callers block: the collectives of a group, or one transfer of messages. It is
// safe for concurrent use. Init must precede its other methods, and it must not be copied afterward.
type Call struct {
	group  *Group
	source source

	// These fields describe the current stall. Most stalls are too short to count, and take no lock.
	stallStart atomic.Int64 // an observe.Time, or 0 if there is no stall
	stallPeer  atomic.Int32
	minStall   atomic.Int64 // a time.Duration, in addition to MinStall

	// The Ledger's lock guards these fields.
	callers          int
	watches          int           // those of the callers that are a Watch
	background       bool          // see InBackground
	laterCalls, gaps int           // see Ledger.CountCall
	unsettled        time.Duration // accrued, but not yet charged
	charged          time.Duration // as waiting, for the stall that began at chargedFor
	chargedFor       observe.Time
}

// Init sets the group and the kind of a Call that has no callers.
func (c *Call) Init(g *Group, kind Kind) {
	c.group = g
	c.source.kind = kind
}

// SetSource tells the messages of different goroutines apart. It must precede Enter.
func (c *Call) SetSource(peer, tag int) {
	c.source.peer = peer
	c.source.tag = tag
}

// Enter records that a caller blocks in c.
func (c *Call) Enter(now observe.Time) {
	l := c.group.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	c.enter(now)
}

// enter is Enter for a caller that holds the Ledger's lock.
func (c *Call) enter(now observe.Time) {
	l := c.group.Ledger
	c.callers++
	if c.callers > 1 && slices.Contains(l.blocked, c) { // otherwise only the earlier callers have been overtaken
		return
	}

	l.accrue(now)
	l.lastEvent = l.accrued
	c.laterCalls = 0
	c.gaps = 0
	c.background = c.group.scores[c.source] >= backgroundScore
	l.block(c)
}

// Leave records that a caller of Enter continues.
func (c *Call) Leave(now observe.Time) {
	l := c.group.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	c.leave(now)
}

// leave is Leave for a caller that holds the Ledger's lock.
func (c *Call) leave(now observe.Time) {
	l := c.group.Ledger
	c.callers--
	if c.callers > 0 {
		return
	}

	l.accrue(now)
	l.lastEvent = l.accrued
	c.settle()
	if overtaken := !l.unblock(c); !overtaken && len(c.group.scores) > 0 {
		c.score(-1)
	}
}

// AddUntimed charges d as transferring, for calls that have not used Enter and Leave.
func (c *Call) AddUntimed(d time.Duration) {
	l := c.group.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	// An estimate must not take back computing time that Account has reported.
	d = min(d, l.uncharged)
	l.uncharged -= d
	l.chargeTransfer(d)
}

// ExpectNetwork lengthens the shortest stall that counts, by the time that a message of up to n bytes may
// need between hosts without anyone being late.
func (c *Call) ExpectNetwork(n int) {
	const (
		perByte  = 8 * time.Nanosecond // 1 Gbit/s
		maxBytes = 1 << 20             // a longer message wakes both sides as its parts arrive
	)
	if extra := int64(perByte) * int64(min(n, maxBytes)); extra != c.minStall.Load() {
		c.minStall.Store(extra)
	}
}

// Stalled reports whether a stall has begun and not ended.
func (c *Call) Stalled() bool { return c.stallStart.Load() != 0 }

// BeginStall records that the operation cannot progress without peer. That is a rank of the group, or
// observe.AnyPeer, or the rank itself for its GPU. There must be no current stall.
func (c *Call) BeginStall(peer int, now observe.Time) {
	c.SetPeer(peer)
	c.stallStart.Store(int64(now))
}

// SetPeer corrects the peer of the current stall.
func (c *Call) SetPeer(peer int) {
	if int32(peer) != c.stallPeer.Load() {
		c.stallPeer.Store(int32(peer))
	}
}

// EndStall ends the current stall and returns it. The result is zero if there was none, or if it was too short
// to count.
func (c *Call) EndStall(now observe.Time) observe.Stall {
	stall := c.stall(now)
	if stall.Start == 0 {
		c.stallStart.Store(0)
		return stall
	}

	l := c.group.Ledger
	l.mu.Lock()
	defer l.mu.Unlock()

	l.accrue(now)
	c.settle()
	c.stallStart.Store(0)
	return stall
}

// stall returns the current stall if it counts by now, and otherwise zero.
func (c *Call) stall(now observe.Time) observe.Stall {
	start := observe.Time(c.stallStart.Load())
	if start == 0 || now.Sub(start) < MinStall+time.Duration(c.minStall.Load()) {
		return observe.Stall{}
	}
	return observe.Stall{Peer: int(c.stallPeer.Load()), Start: start, End: now}
}

// settle charges the accrued time. The part that overlaps with the current stall is waiting, and the rest is
// transferring. The caller holds the Ledger's lock.
func (c *Call) settle() {
	l := c.group.Ledger
	stall := c.stall(l.accrued)
	if stall.Start != c.chargedFor {
		c.chargedFor = stall.Start
		c.charged = 0
	}

	waited := min(stall.End.Sub(stall.Start)-c.charged, c.unsettled)
	waited = max(waited, 0)

	l.chargeTransfer(c.unsettled - waited)
	c.unsettled = 0
	if waited == 0 {
		return
	}

	isFirstPart := c.charged == 0
	c.charged += waited
	if stall.Peer == c.group.Rank { // its own GPU or goroutine is computing
		return
	}

	w := observe.Waits{LaunchRank: observe.AnyPeer, Time: waited, Longest: c.charged}
	if stall.Peer != observe.AnyPeer {
		w.LaunchRank = c.group.LaunchRanks[stall.Peer]
	}
	if c.source.kind != Collective {
		w.InMessages = waited
	}
	if isFirstPart {
		w.Count = 1
	}
	l.chargeWait(w)
}
