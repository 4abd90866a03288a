package membership

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/transport"
)

// A Beacon answers and sends probes, which show whether a process is running without involving the store
// or any generation's connections. Its methods are safe for concurrent use.
type Beacon interface {
	// Addr returns the value for Member.Beacon.
	Addr() string
	// Probe returns nil if m has answered, and an error that wraps transport.ErrPeerClosed, but not
	// transport.ErrUnreachable, if its host says that it no longer listens.
	Probe(ctx context.Context, m *Member) error
	Close() error
}

// A probeResult is the outcome of Beacon.Probe.
type probeResult int

const (
	notProbed probeResult = iota
	answered
	refused
	silent
)

func classifyProbe(err error) probeResult {
	switch {
	case err == nil:
		return answered
	case errors.Is(err, transport.ErrPeerClosed) && !errors.Is(err, transport.ErrUnreachable):
		return refused
	default:
		return silent
	}
}

// probeTimeout is short because it adds to the time in which a failed host is detected. By then, the
// member has already been silent for the whole peer timeout.
func probeTimeout(peerTimeout time.Duration) time.Duration { return min(peerTimeout/4, time.Second) }

// A detector is the part of the coordinator that decides which members have failed. It takes two
// independent signs, because each of them alone has harmless causes:
//
//	the store says                     a probe       verdict
//	no lease                           refused       failed
//	no lease                           silent        failed, unless it has answered within the timeout
//	no lease                           answered      suspect; failed after the timeout if all are needed
//	no reaction to an abort or record  refused       failed, without waiting for its lease
//
// Without beacons, a missing lease is a failure. The detector also limits how long new members may keep
// the others from connecting.
//
// Its state concerns one record, and a new coordinator starts afresh.
type detector struct {
	timeout time.Duration // the peer timeout
	alarm   *alarm        // has the time of the current review, and is set for the next
	probes  []probe       // for the driver to start

	record     uint64
	since      time.Time          // when the record was first reviewed
	abortedAt  time.Time          // likewise for its abort
	suspicions map[int]*suspicion // by rank
	lateSince  map[int]time.Time  // by rank, for the new members that all others are waiting for
	stalled    []int              // the new members that have been given up

	replaceableAt time.Time // the deadline of awaitsSpare, or zero
}

// A suspicion is what the detector knows about a member that may have failed.
type suspicion struct {
	missingSince time.Time // zero while the member has a lease
	answeredAt   time.Time // the latest answer since then, or zero
	result       probeResult
	probing      bool
	probeAt      time.Time // when the next probe is due
}

// A probe asks the driver to call Beacon.Probe and to report the result to the suspicion.
type probe struct {
	*suspicion
	target  Member
	timeout time.Duration
	// control, if not nil, is a live member that must answer for a refusal to count. A firewall that
	// rejects this host's connections would otherwise make all members look as if they had exited.
	control *Member
}

// complete records the result of a probe.
func (s *suspicion) complete(result probeResult, now time.Time) {
	s.probing = false
	s.result = result
	if result == answered && !s.missingSince.IsZero() {
		s.answeredAt = now
	}
}

// review marks the members in t that have failed. While patient, silence proves nothing.
func (d *detector) review(t *tally, self *Member, patient bool) {
	now := d.alarm.now
	if record := t.record.value.ID; record != d.record {
		d.record = record
		d.since = now
		d.abortedAt = time.Time{}
		d.suspicions = map[int]*suspicion{}
		d.lateSince = map[int]time.Time{}
		d.stalled = nil
	}
	if t.abort.exists() && d.abortedAt.IsZero() {
		d.abortedAt = now
	}

	// A new member may be the one whose connections are refused, and must not cost the group an old one.
	selfIsNew := t.isNew(t.record.value.Rank(self.ID))
	reactionsDue := t.abort.exists() && !selfIsNew && d.alarm.passed(d.abortedAt.Add(d.reactionTime()))
	needed := t.needsAll()
	for rank, p := range t.requests {
		m := &t.record.value.Members[rank]
		_, missing := slices.BinarySearch(t.missing, rank)
		mayHaveExited := reactionsDue && p != nil && !p.sawAbort && !m.HostsStore // or the store would be gone
		doubtful := p != nil && m.ID != self.ID && (missing || mayHaveExited || d.isLate(rank, d.reactionTime()))

		switch {
		case !doubtful:
			delete(d.suspicions, rank)
		case self.Beacon == "" || m.Beacon == "":
			if missing && !patient {
				t.fail(rank, LeaseEnded)
			}
		case d.hasFailed(d.investigate(t, rank, self, missing), needed, patient):
			t.fail(rank, LeaseEnded)
		}
	}

	d.reviewNewMembers(t, patient)
}

// awaitsSpare reports whether a new run must wait for a missing member of the abandoned run in t.
//
// In a job with spares, the candidates can form a complete run although a member has not been restarted. That
// member may be disconnected from the store and hold the last copy of the job's state, so it has one peer
// timeout to return.
func (d *detector) awaitsSpare(t *tally) bool {
	if len(t.missing) == 0 {
		return false
	}

	restarted := map[int]bool{} // by launch rank
	for _, p := range t.candidates() {
		restarted[p.self.LaunchRank] = true
	}
	mayReturn := func(rank int) bool {
		m := &t.record.value.Members[rank]
		return m.Standby && !restarted[m.LaunchRank]
	}
	if !slices.ContainsFunc(t.missing, mayReturn) {
		return false
	}

	if d.replaceableAt.IsZero() {
		d.replaceableAt = d.alarm.now.Add(d.timeout)
	}
	return !d.alarm.passed(d.replaceableAt)
}

// reactionTime returns how long a live member usually takes at most to react to news in the store.
func (d *detector) reactionTime() time.Duration { return d.timeout / 40 }

// isLate reports whether rank is a new member for which all others have been waiting for the given time.
func (d *detector) isLate(rank int, limit time.Duration) bool {
	since, waiting := d.lateSince[rank]
	return waiting && d.alarm.passed(since.Add(limit))
}

// investigate updates and returns the suspicion about rank, and requests a probe if one is due.
func (d *detector) investigate(t *tally, rank int, self *Member, missing bool) *suspicion {
	now := d.alarm.now
	s := d.suspicions[rank]
	regainedLease := s != nil && !missing && !s.missingSince.IsZero()
	if s == nil || regainedLease { // a new lease voids the earlier probes
		s = new(suspicion)
		d.suspicions[rank] = s
	}
	if missing && s.missingSince.IsZero() {
		s.missingSince = now
		s.probeAt = now
	}

	if s.probing || !d.alarm.passed(s.probeAt) {
		return s
	}

	p := probe{suspicion: s, target: t.record.value.Members[rank], timeout: probeTimeout(d.timeout)}

	// A member that has answered has until the peer timeout to do so again. A busy one needs that time
	// for one handshake, and would never finish if each probe started another.
	if !s.answeredAt.IsZero() {
		p.timeout = max(p.timeout, s.answeredAt.Add(d.timeout).Sub(now))
	}

	refusalSuffices := missing || d.isLate(rank, 0) || p.target.Host == self.Host
	if !refusalSuffices {
		p.control = t.liveMemberOutside(self.Host)
		if p.control == nil && !t.hasHalfOfMembers(self.Host) {
			// If this host is the one that is cut off, it must not win. A reaction causes another review.
			return s
		}
	}
	d.probes = append(d.probes, p)
	s.probing = true
	s.probeAt = now.Add(d.timeout / 4)
	return s
}

// hasHalfOfMembers reports whether at least half of the members that are not new run on host.
func (t *tally) hasHalfOfMembers(host string) bool {
	local, total := 0, 0
	for rank, m := range t.record.value.Members {
		if !t.isNew(rank) {
			local += oneIf(m.Host == host)
			total++
		}
	}
	return 2*local >= total
}

// liveMemberOutside returns a member on another host that has reacted to the abort, or nil.
func (t *tally) liveMemberOutside(host string) *Member {
	for rank, p := range t.requests {
		m := t.record.value.Members[rank]
		if p != nil && p.sawAbort && m.Host != host {
			return &m
		}
	}
	return nil
}

// hasFailed implements the table above the type.
func (d *detector) hasFailed(s *suspicion, needed, patient bool) bool {
	switch {
	case s.result == refused:
		return true
	case s.missingSince.IsZero() || patient:
		return false
	case needed && d.alarm.passed(s.missingSince.Add(d.timeout)):
		// It runs, but cannot take part in a membership change without the store.
		return true
	case s.result == silent:
		// Once it has answered, the probes take the place of the lease.
		return s.answeredAt.IsZero() || d.alarm.passed(s.answeredAt.Add(d.timeout))
	default:
		return false
	}
}

// reviewNewMembers gives up on the new members that hold up a generation. They have prepared before
// they were admitted, but may still hang in a driver.
func (d *detector) reviewNewMembers(t *tally, patient bool) {
	var veterans []*presence
	lastVeteran := -1
	var newRanks []int
	for rank, p := range t.requests {
		switch {
		case p == nil || p.closing:
			continue
		case t.isNew(rank):
			newRanks = append(newRanks, rank)
		default:
			veterans = append(veterans, p)
			lastVeteran = rank
		}
	}
	record := &t.record.value
	connects := len(record.Members) >= record.MinSize // otherwise all are waiting for replacements
	if len(newRanks) == 0 || len(veterans) == 0 {
		clear(d.lateSince)
		return
	}

	hasArrived := t.isGathering
	if t.abort.exists() || !connects {
		hasArrived = hasVoted
	}
	veteransWait := !slices.ContainsFunc(veterans, func(p *presence) bool { return !hasArrived(p) })

	// The veterans may also be waiting for a connection, which does not show whose it is. Twice the
	// timeout leaves time for the transports to fail or to fall back.
	if patient {
		d.since = d.alarm.now
	}
	overdue := connects && !t.abort.exists() && !veteransWait && d.alarm.passed(d.since.Add(2*d.timeout))
	if overdue && len(record.SuspectLink) == 0 {
		// Starting over shows who hangs: that rank either does not vote, or fails the test of the links.
		t.restart = &Abort{Kind: Stalled, Rank: newRanks[0], Reporter: lastVeteran}
		overdue = false
	}

	for _, rank := range newRanks {
		if patient || !veteransWait || hasArrived(t.requests[rank]) {
			delete(d.lateSince, rank)
		} else if d.lateSince[rank].IsZero() {
			d.lateSince[rank] = d.alarm.now
			d.alarm.passed(d.alarm.now.Add(d.reactionTime())) // a spare may have exited while it was waiting
		}

		holdsUp := overdue || d.isLate(rank, d.timeout/2)
		if holdsUp && !slices.Contains(d.stalled, rank) {
			d.stalled = append(d.stalled, rank)
		}
	}

	// The verdict must outlast the abort that it causes.
	for _, rank := range d.stalled {
		t.fail(rank, Stalled)
	}
}
