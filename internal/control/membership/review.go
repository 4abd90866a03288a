package membership

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// A reviewer is the part of the coordinator that decides which members have failed. It requires two
// independent signs, one from the store and one from a ping, because each of them alone has harmless causes.
// A ping is refused if the member's host says that the process no longer listens, and silent if nothing comes
// back.
//
//	the store shows                a ping is  verdict
//	no lease                       refused    failed at once
//	no lease                       silent     failed; if it was a suspect, one peer timeout after its last answer
//	no lease                       answered   suspect; failed after another peer timeout if the group needs it
//	a lease, but no reaction       refused    failed at once, unless a firewall may be the cause
//	a lease, but no reaction       silent     failed within seconds if it has also hung up; see vanish.go
//
// A member whose process the coordinator can look up on its own host needs no ping, and fails as soon as it is
// doubtful and has exited.
//
// The last two rows are about a member that should have reacted to an abort, or to its own admission, and has not.
// They also apply to a member that hangs up later in a recovery; see hangUpPoll.
//
// For example, the peer timeout is 10 s, rank 0 is the coordinator, and rank 3 stops renewing its lease at
// 0 s. The store ends the lease at 10 s. Rank 0 then pings rank 3, which has 1.25 s to answer (leaseGrace):
//
//   - If the process of rank 3 has exited, its host refuses the ping. Rank 3 has failed at 10 s.
//   - If its host is down, the ping is silent. Rank 3 has failed at 11.25 s.
//   - If rank 3 has only lost its connection to the store, it answers. It stays in the group as a suspect,
//     and rank 0 pings it every 2.5 s, which is a quarter of [CappedTimeout]. If it answers for the last time
//     at 15 s, it has failed at 25 s.
//   - Even a suspect that keeps answering cannot vote, because votes go through the store. If the group needs
//     its vote, the suspect must have a new lease one peer timeout after the old one ended, which is at 20 s.
//     So if another rank calls Shrink, Grow or Agree at 14 s, rank 3 has failed at 20 s. If the call comes at
//     60 s, rank 3 fails at once.
//
// The reviewer is "patient" for one peer timeout after its own process has had trouble with the store: it was
// suspended or disconnected for more than half the peer timeout, its own lease expired, or the store rejected
// a request. The other members may have lost their leases for the same reason, and need time to get new ones.
// While the reviewer is patient, only a refused ping makes a member fail. Suppose that in the example the
// whole network was down, and that rank 0 reaches the store again at 12 s. It is then patient until 22 s. If
// rank 3 has a new lease by then, nothing happens. If rank 3 stays silent, it has failed at 22 s.
//
// A member that cannot be pinged, because it has no beacon, fails as soon as its lease is missing and the
// reviewer is not patient. A member never fails while a debugger holds it, or while its stand-in answers for it (see
// package standin). The reviewer also limits how long new members may keep the others from connecting; see
// reviewNewMembers.
//
// The reviewer has no timers. The driver calls review whenever the store or the detector has news. The
// reviewer tests each deadline with alarm.passed, which also asks the driver for another review at that
// deadline if it is still in the future.
//
// The reviewer's state concerns one record, and a new coordinator starts afresh.
type reviewer struct {
	timeout time.Duration // the peer timeout
	alarm   *alarm        // holds the time of the current review, and collects the time of the next
	family  *family       // has the detector
	lineage lineage

	record     uint64
	since      time.Time          // when the record was first reviewed
	abortedAt  time.Time          // when the abort of that generation was first seen; zero if there is none
	suspicions map[int]*suspicion // by rank
	lateSince  map[int]time.Time  // by rank: since when all old members have been waiting for this new one
	stalled    []int              // the new members that have been given up
	poll       *hangUpPoll        // nil unless a member is waiting for a recovery

	replaceableAt time.Time // the deadline of awaitsSpare, or zero
	abandonedAt   time.Time // the first call of awaitsMembers since a group was running, or zero
	startAt       time.Time // the deadline of hasWaitedForMore, or zero
}

func (n *Node) newReviewer() reviewer {
	return reviewer{timeout: n.ttl, family: n.family, lineage: n.lineage}
}

// A suspicion concerns a member that may have failed.
type suspicion struct {
	member       *Member
	since        time.Time // when the suspicion began; pings that ended earlier do not count
	missingSince time.Time // when its lease was first seen to be missing; zero while it has one
	exited       bool      // it refuses pings, and not because of a firewall

	// See checkVanished.
	vanished  bool
	checking  bool
	checkedAt time.Time
}

// review marks the members in t that have failed. self is the coordinator. If patient is set, a missing lease
// and silent pings do not make a member fail, but a refused ping still does; see the type.
func (r *reviewer) review(t *tally, self *Member, patient bool) {
	now := r.alarm.now
	if record := t.record.value.ID; record != r.record {
		r.revokeEvicted(&t.record.value)
		r.record = record
		r.since = now
		r.abortedAt = time.Time{}
		r.suspicions = map[int]*suspicion{}
		r.lateSince = map[int]time.Time{}
		r.stalled = nil
		r.poll = nil
	}
	if t.abort.exists() && r.abortedAt.IsZero() {
		r.abortedAt = now
	}

	// After an abort, each live member acknowledges it in its key. A member that has not done so after
	// reactionTime is pinged, which finds a crashed process long before its lease expires. So is a member that
	// hangs up later. A coordinator that is itself new skips these checks. The refusals may be due to its own network,
	// and a joining rank must not cost an old member its place.
	selfIsNew := t.isNew(t.record.value.Rank(self.ID))
	reactionsDue := t.abort.exists() && !selfIsNew && r.alarm.passed(r.abortedAt.Add(r.reactionTime()))
	needed := t.needsAll()
	hungUp := r.pollMembers(t)
	for rank, p := range t.requests {
		m := &t.record.value.Members[rank]
		_, missing := slices.BinarySearch(t.missing, rank)
		unresponsive := reactionsDue && p != nil && !p.sawAbort
		mayHaveExited := (unresponsive || hungUp[m.ID] && !selfIsNew) && !m.HostsStore // the store's host runs, or the store would be gone
		doubtful := p != nil && m.ID != self.ID && (missing || mayHaveExited || r.isLate(rank, r.reactionTime()))

		switch {
		case !doubtful:
			delete(r.suspicions, rank)
		case self.canObserve(m) && r.family.detector.sys.exited(m.PID):
			t.fail(rank, LeaseEnded, "exited")
		case !r.family.hasBeaconTo(m):
			if missing && !patient && r.alarm.passed(r.family.detector.about(m).excusedAt.Add(r.timeout)) {
				t.fail(rank, LeaseEnded, r.describeSilence("exited, or did not reach the store"))
			}
		default:
			s := r.investigate(t, rank, self, missing, hungUp)
			if mayHaveExited && !missing {
				r.checkVanished(m, s)
			}
			if why := r.verdict(m, s, needed, patient); why != "" {
				t.fail(rank, LeaseEnded, why)
			}
		}
	}

	// A member that a debugger holds keeps all others from connecting, which is not the fault of the new
	// members.
	debugging := !r.alarm.passed(r.family.detector.heldAt.Add(r.timeout / 2))
	r.reviewNewMembers(t, patient || debugging)
}

// revokeEvicted ends the leases of the members that have exited and that next, the new record, omits. Until they expire,
// they would delay a new run of the job, and the Close of the rank that serves the store.
func (r *reviewer) revokeEvicted(next *Record) {
	if r.lineage.isChild() { // the parent still needs the lease, to ask whether its holder has hung up
		return
	}

	f := r.family
	l := r.lineage
	for _, rank := range slices.Sorted(maps.Keys(r.suspicions)) { // a fixed order keeps simulations repeatable
		s := r.suspicions[rank]
		if (s.exited || s.vanished) && next.Rank(s.member.ID) < 0 {
			f.detector.tasks.start(func() {
				_ = f.session.revokeLeaseOf(l, s.member, CappedTimeout(f.ttl)/4) // on failure, the lease expires
			})
		}
	}
}

// awaitsSpare reports whether a new run must wait for a missing member of the abandoned run in t. A member is
// missing if it has lost its lease without having left.
//
// Suppose that a job has ranks 0 to 3, and that the spare with launch rank 4 has replaced rank 2. Now ranks
// 0, 1 and 3 crash, and the launcher restarts all four. Their join requests fill every slot, so a new run
// could start. But the spare has not been restarted. It may only be disconnected from the store, and hold the
// last copy of the job's state. It therefore has one peer timeout to return.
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

// investigate updates and returns the suspicion about rank, and has the detector ping that member when a ping
// is due. missing reports whether the member has no lease, and hungUp is the result of pollMembers.
func (r *reviewer) investigate(t *tally, rank int, self *Member, missing bool, hungUp map[string]bool) *suspicion {
	now := r.alarm.now
	s := r.suspicions[rank]
	regainedLease := s != nil && !missing && !s.missingSince.IsZero()
	if s == nil || regainedLease { // a new lease voids the earlier pings
		s = &suspicion{member: &t.record.value.Members[rank], since: now}
		r.suspicions[rank] = s
	}
	if missing && s.missingSince.IsZero() {
		s.missingSince = now
	}

	// If the member still has its lease, a refused ping alone is weak evidence: a firewall that rejects the
	// connections of this host or process would make all members look as if they had exited. The reviewer
	// therefore also pings a control, which is a member on another host that is known to be alive. The refusal
	// counts only if the control answers. No control is needed if the lease is missing too, or if the member is
	// new and late.
	m := &t.record.value.Members[rank]
	var control *Member
	refusalSuffices := missing || r.isLate(rank, 0)
	if !refusalSuffices {
		control = t.liveMemberOutside(self.Host, hungUp)
		if control == nil && m.Host != self.Host && !t.hasHalfOfMembers(self.Host) {
			// There is no control yet, and this host has fewer than half of the members. It may be the one that is cut
			// off, and must not evict the majority. As soon as a member on another host acknowledges the abort, there
			// is another review, with that member as the control.
			return s
		}
	}

	e := r.consult(m, s)
	switch {
	case e.result != refused:
		s.exited = false
	case !refusalSuffices && self.canObserve(m):
		// The process runs on this host and has not exited, so a firewall has refused the ping.
		s.exited = false
	case control == nil:
		s.exited = true
	case !s.exited:
		s.exited = r.consult(control, &suspicion{since: e.resultAt}).result == answered
	}
	return s
}

// consult returns the evidence about m that counts for s. It starts another ping if the latest result is
// older than the suspicion or the loss of the lease, and otherwise at regular intervals.
func (r *reviewer) consult(m *Member, s *suspicion) evidence {
	e := r.evidence(m, s)
	outdated := e.resultAt.Before(s.since) || e.resultAt.Before(s.missingSince)
	if outdated || r.alarm.passed(e.pingedAt.Add(CappedTimeout(r.timeout)/4)) {
		// The ping may last until one peer timeout after the member's latest answer. A busy process can need that
		// long for one handshake, and would never complete any if each ping were soon abandoned for the next.
		r.family.detector.check(m, e.answeredAt.Add(r.timeout).Sub(r.alarm.now))
	}
	return e
}

// evidence returns what the detector knows about m, without the parts that are too old to count. It omits the
// result of a ping that ended before the suspicion began. It also omits the time of the last answer, unless
// that answer came after the member had lost its lease.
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

// liveMemberOutside returns a member on another host that is not in hungUp and has reacted to any abort, or nil.
func (t *tally) liveMemberOutside(host string, hungUp map[string]bool) *Member {
	for rank, p := range t.requests {
		m := t.record.value.Members[rank]
		if p == nil || hungUp[m.ID] || m.Host == host {
			continue
		}
		if p.sawAbort || !t.abort.exists() {
			return &m
		}
	}
	return nil
}

// verdict implements the table in the comment on reviewer. It returns the reason for which m has failed, or "". needed
// reports whether the group is aborted, or is waiting for something that each member must write to the store.
func (r *reviewer) verdict(m *Member, s *suspicion, needed, patient bool) string {
	e := r.evidence(m, s)
	switch {
	case s.exited:
		return "exited"
	case s.vanished && !patient:
		return "exited, and the address no longer answers"
	case s.missingSince.IsZero() || patient || !r.alarm.passed(e.excusedAt.Add(r.timeout)):
		return ""
	case needed && r.alarm.passed(s.missingSince.Add(r.timeout)):
		// The member may be running, but it cannot vote or contribute without the store, and the group is waiting.
		return r.describeSilence("did not reach the store")
	case e.result == silent && r.alarm.passed(e.answeredAt.Add(r.timeout)):
		// A member that has answered since it lost its lease gets a full peer timeout from that answer. For any
		// other member, answeredAt is zero, and this one silent ping is enough. The silence may have been shorter than
		// the peer timeout, if a neighbor has seen the process exit and has revoked its lease.
		return fmt.Sprintf("exited, frozen or unreachable (RINGO_PEER_TIMEOUT is %v)", r.timeout)
	default:
		return ""
	}
}

// describeSilence adds the peer timeout to the reason for a failure.
func (r *reviewer) describeSilence(what string) string {
	return fmt.Sprintf("%s for %v (RINGO_PEER_TIMEOUT)", what, r.timeout)
}

const stalledReason = "just joined, and kept the others from connecting"

// reviewNewMembers gives up on the new members that keep a generation from connecting. A new member has
// checked its devices before it was admitted, but may still hang in a driver. The other members are called
// veterans here.
//
// For example, the peer timeout is 10 s, and Grow has added rank 4 to ranks 0 to 3:
//
//   - Ranks 0 to 3 have contributed to an all-gather, or have voted after an abort, and rank 4 has not. Rank
//     4 is then "late". After half the peer timeout, 5 s, it is marked as failed.
//   - Some of ranks 0 to 3 have not got that far either, so the store does not show who is at fault. After
//     twice the peer timeout, 20 s, the generation is aborted with a suspect link, so that the next generation
//     tests its links. If the generation already has a suspect link, all its new members are marked as failed
//     instead.
//
// If patient is set, both periods start again.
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

	// A veteran that has not arrived may be waiting for a connection, and the store does not show to which rank.
	// Twice the peer timeout leaves time for the transports to fail or to fall back by themselves.
	if patient {
		r.since = r.alarm.now
	}
	overdue := connects && !t.abort.exists() && !veteransWait && r.alarm.passed(r.since.Add(2*r.timeout))
	if overdue && len(record.SuspectLink) == 0 {
		// Abort the generation without evicting anyone. That reveals the rank that hangs: it either does not vote
		// for the next generation, or fails the test of the links in it.
		t.restart = &Abort{Kind: Stalled, Rank: newRanks[0], Reporter: lastVeteran, Detail: stalledReason}
		overdue = false
	}

	for _, rank := range newRanks {
		if patient || !veteransWait || hasArrived(t.requests[rank]) {
			delete(r.lateSince, rank)
		} else if r.lateSince[rank].IsZero() {
			r.lateSince[rank] = r.alarm.now
			// This call only sets the alarm. The review at that time pings the member if it is still late, because a
			// spare may have exited while it was waiting to be admitted.
			r.alarm.passed(r.alarm.now.Add(r.reactionTime()))
		}

		holdsUp := overdue || r.isLate(rank, r.timeout/2)
		if holdsUp && !slices.Contains(r.stalled, rank) {
			r.stalled = append(r.stalled, rank)
		}
	}

	// Marking a rank as failed aborts the generation, after which the rank may no longer look late. r.stalled
	// keeps it marked in every later review of this record, so that the next record omits it.
	for _, rank := range r.stalled {
		t.fail(rank, Stalled, stalledReason)
	}
}
