package membership

import (
	"slices"
	"time"
)

// A reviewer is the part of the coordinator that decides which members have failed. It takes two
// independent signs, because each of them alone has harmless causes:
//
//	the store says                     a ping        verdict
//	no lease                           refused       failed
//	no lease                           silent        failed, unless it has answered within the timeout
//	no lease                           answered      suspect; failed after the timeout if all are needed
//	no reaction to an abort or record  refused       failed at once, unless a firewall may be the cause
//
// Without beacons, a missing lease is a failure. A member that a debugger holds never fails. The reviewer
// also limits how long new members may keep the others from connecting.
//
// Its state concerns one record, and a new coordinator starts afresh.
type reviewer struct {
	timeout time.Duration // the peer timeout
	alarm   *alarm        // has the time of the current review, and is set for the next
	family  *family       // has the detector

	record     uint64
	since      time.Time          // when the record was first reviewed
	abortedAt  time.Time          // likewise for its abort
	suspicions map[int]*suspicion // by rank
	lateSince  map[int]time.Time  // by rank, for the new members that all others are waiting for
	stalled    []int              // the new members that have been given up

	replaceableAt time.Time // the deadline of awaitsSpare, or zero
}

// A suspicion concerns a member that may have failed.
type suspicion struct {
	since        time.Time // earlier evidence does not count
	missingSince time.Time // zero while the member has a lease
	exited       bool      // it refuses pings, and not because of a firewall
}

// review marks the members in t that have failed. While patient, silence proves nothing.
func (r *reviewer) review(t *tally, self *Member, patient bool) {
	now := r.alarm.now
	if record := t.record.value.ID; record != r.record {
		r.record = record
		r.since = now
		r.abortedAt = time.Time{}
		r.suspicions = map[int]*suspicion{}
		r.lateSince = map[int]time.Time{}
		r.stalled = nil
	}
	if t.abort.exists() && r.abortedAt.IsZero() {
		r.abortedAt = now
	}

	// A new member may be the one whose connections are refused, and must not cost the group an old one.
	selfIsNew := t.isNew(t.record.value.Rank(self.ID))
	reactionsDue := t.abort.exists() && !selfIsNew && r.alarm.passed(r.abortedAt.Add(r.reactionTime()))
	needed := t.needsAll()
	for rank, p := range t.requests {
		m := &t.record.value.Members[rank]
		_, missing := slices.BinarySearch(t.missing, rank)
		mayHaveExited := reactionsDue && p != nil && !p.sawAbort && !m.HostsStore // or the store would be gone
		doubtful := p != nil && m.ID != self.ID && (missing || mayHaveExited || r.isLate(rank, r.reactionTime()))

		switch {
		case !doubtful:
			delete(r.suspicions, rank)
		case !r.family.hasBeaconTo(m):
			if missing && !patient && r.alarm.passed(r.family.detector.about(m).heldAt.Add(r.timeout)) {
				t.fail(rank, LeaseEnded)
			}
		case r.hasFailed(m, r.investigate(t, rank, self, missing), needed, patient):
			t.fail(rank, LeaseEnded)
		}
	}

	debugging := !r.alarm.passed(r.family.detector.heldAt.Add(r.timeout / 2))
	r.reviewNewMembers(t, patient || debugging)
}

// awaitsSpare reports whether a new run must wait for a missing member of the abandoned run in t.
//
// In a job with spares, the candidates can form a complete run although a member has not been restarted. That
// member may be disconnected from the store and hold the last copy of the job's state, so it has one peer
// timeout to return.
func (r *reviewer) awaitsSpare(t *tally) bool {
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

	if r.replaceableAt.IsZero() {
		r.replaceableAt = r.alarm.now.Add(r.timeout)
	}
	return !r.alarm.passed(r.replaceableAt)
}

// reactionTime returns how long a live member usually takes at most to react to news in the store.
func (r *reviewer) reactionTime() time.Duration { return CappedTimeout(r.timeout) / 40 }

// isLate reports whether rank is a new member for which all others have been waiting for the given time.
func (r *reviewer) isLate(rank int, limit time.Duration) bool {
	since, waiting := r.lateSince[rank]
	return waiting && r.alarm.passed(since.Add(limit))
}

// investigate updates and returns the suspicion about rank, and keeps the evidence for it up to date.
func (r *reviewer) investigate(t *tally, rank int, self *Member, missing bool) *suspicion {
	now := r.alarm.now
	s := r.suspicions[rank]
	regainedLease := s != nil && !missing && !s.missingSince.IsZero()
	if s == nil || regainedLease { // a new lease voids the earlier pings
		s = &suspicion{since: now}
		r.suspicions[rank] = s
	}
	if missing && s.missingSince.IsZero() {
		s.missingSince = now
	}

	// A live member on another host must answer for a refusal to count. A firewall that rejects the connections
	// of this host or process would otherwise make all members look as if they had exited.
	m := &t.record.value.Members[rank]
	var control *Member
	refusalSuffices := missing || r.isLate(rank, 0)
	if !refusalSuffices {
		control = t.liveMemberOutside(self.Host)
		if control == nil && m.Host != self.Host && !t.hasHalfOfMembers(self.Host) {
			// If this host is the one that is cut off, it must not win. A reaction causes another review.
			return s
		}
	}

	e := r.consult(m, s)
	switch {
	case e.result != refused:
		s.exited = false
	case !refusalSuffices && self.canObserve(m) && !r.family.detector.sys.exited(m.PID): // a firewall has refused the ping
		s.exited = false
	case control == nil:
		s.exited = true
	case !s.exited:
		s.exited = r.consult(control, &suspicion{since: e.resultAt}).result == answered
	}
	return s
}

// consult returns the evidence about m that counts for s, and asks the detector for more if that is due.
func (r *reviewer) consult(m *Member, s *suspicion) evidence {
	e := r.evidence(m, s)
	outdated := e.resultAt.Before(s.since) || e.resultAt.Before(s.missingSince)
	if outdated || r.alarm.passed(e.pingedAt.Add(CappedTimeout(r.timeout)/4)) {
		// A member that has answered has until the peer timeout to do so again. A busy one needs that time
		// for one handshake, and would never finish if each ping started another.
		r.family.detector.check(m, e.answeredAt.Add(r.timeout).Sub(r.alarm.now))
	}
	return e
}

// evidence returns what the detector knows about m, without results from before s, and without answers from
// before the end of its lease.
func (r *reviewer) evidence(m *Member, s *suspicion) evidence {
	e := r.family.detector.about(m)
	if e.resultAt.Before(s.since) {
		e.result = notPinged
	}
	if s.missingSince.IsZero() || e.answeredAt.Before(s.missingSince) {
		e.answeredAt = time.Time{}
	}
	return e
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
func (r *reviewer) hasFailed(m *Member, s *suspicion, needed, patient bool) bool {
	e := r.evidence(m, s)
	switch {
	case s.exited:
		return true
	case s.missingSince.IsZero() || patient || !r.alarm.passed(e.heldAt.Add(r.timeout)):
		return false
	case needed && r.alarm.passed(s.missingSince.Add(r.timeout)):
		// It runs, but cannot take part in a membership change without the store.
		return true
	case e.result == silent:
		// Once it has answered, the pings take the place of the lease.
		return r.alarm.passed(e.answeredAt.Add(r.timeout))
	default:
		return false
	}
}

// reviewNewMembers gives up on the new members that hold up a generation. They have prepared before
// they were admitted, but may still hang in a driver.
func (r *reviewer) reviewNewMembers(t *tally, patient bool) {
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
		clear(r.lateSince)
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
		r.since = r.alarm.now
	}
	overdue := connects && !t.abort.exists() && !veteransWait && r.alarm.passed(r.since.Add(2*r.timeout))
	if overdue && len(record.SuspectLink) == 0 {
		// Starting over shows who hangs: that rank either does not vote, or fails the test of the links.
		t.restart = &Abort{Kind: Stalled, Rank: newRanks[0], Reporter: lastVeteran}
		overdue = false
	}

	for _, rank := range newRanks {
		if patient || !veteransWait || hasArrived(t.requests[rank]) {
			delete(r.lateSince, rank)
		} else if r.lateSince[rank].IsZero() {
			r.lateSince[rank] = r.alarm.now
			r.alarm.passed(r.alarm.now.Add(r.reactionTime())) // a spare may have exited while it was waiting
		}

		holdsUp := overdue || r.isLate(rank, r.timeout/2)
		if holdsUp && !slices.Contains(r.stalled, rank) {
			r.stalled = append(r.stalled, rank)
		}
	}

	// The verdict must outlast the abort that it causes.
	for _, rank := range r.stalled {
		t.fail(rank, Stalled)
	}
}
