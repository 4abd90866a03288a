package membership

import (
	"cmp"
	"hash/fnv"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// coordinate returns the coordinator's next transaction, or nil.
func (m *machine) coordinate(timers timers) *txn {
	if m.all.coordinator.value != m.self.ID {
		// The public view says that this participant is the coordinator, but m.all, which has its own watch, does
		// not. m.all is either behind and lacks the claim, or ahead and shows that another participant has taken
		// over.
		return nil
	}

	t := m.all.tally()
	if t.abandoned() {
		if timers.patient && len(t.missing) > 0 {
			// The missing members may be healthy and about to register again.
			return nil
		}
		return t.guard(t.serveCandidates(m.lease, timers))
	}

	timers.reviewer.replaceableAt = time.Time{}
	timers.reviewer.abandonedAt = time.Time{}
	timers.reviewer.startAt = time.Time{}
	if !t.hasMember(m.self.ID) {
		// This coordinator is not a member of the running group. A member will take over; see shouldClaim.
		return nil
	}

	timers.reviewer.review(&t, &m.self, timers.patient)
	return t.guard(t.serveMembers(timers))
}

// A tally sorts the members of a record by the state of their keys. Its methods are the coordinator's
// rules, which move a lineage through these states:
//
//	              form                detectFailure, or a member's abort
//	abandoned ------------> running ------------------------------------> aborted
//	    ^                   | ^   |                                        |   |
//	    |                   | |   | commit                          commit |   |
//	    |                   | +---+----------------------------------------+   |
//	    |                   |      (the next generation)                       |
//	    +-------------------+--------------------------------------------------+
//	      every member has left or lost its lease
//
// A lineage without a record counts as abandoned. Any participant may end an abandoned run; see
// cleanUp. All-gathers complete and summaries are published only while a generation is running, whereas
// Agree also works in an aborted one.
type tally struct {
	*view
	requests []*presence // by rank; nil if the member has left or failed
	departed []int       // ranks that have announced their departure
	closing  []int       // present ranks that are going to leave
	missing  []int       // ranks that have no lease although they have not left
	restart  *Abort      // a reason to abort the generation although no rank has failed, or nil
	failures []Abort     // the ranks that nobody waits for anymore, and why
}

// noRequest stands for the presence of a member that has written nothing for this generation yet.
var noRequest presence

func (v *view) tally() tally {
	r := &v.record.value
	t := tally{view: v, requests: make([]*presence, len(r.Members))}
	for rank := range r.Members {
		id := r.Members[rank].ID
		stored := v.present[id]
		switch {
		case v.left[id] != nil:
			// Leaving is not failing, whether or not the lease has ended since.
			t.departed = append(t.departed, rank)
		case stored == nil:
			// This is only a suspicion. The others wait for the member until the reviewer says otherwise.
			t.missing = append(t.missing, rank)
			t.requests[rank] = &noRequest
		case stored.value.record == r.ID:
			t.requests[rank] = &stored.value
			if stored.value.closing {
				t.closing = append(t.closing, rank)
			}
		default:
			// The member is alive, but a vote or contribution for an earlier generation must not count.
			t.requests[rank] = &noRequest
		}
	}

	var banned []int
	for _, p := range t.requests {
		if p != nil {
			banned = append(banned, p.banned...)
		}
	}
	for _, rank := range banned {
		t.fail(rank, Banned, "evicted from a group that this one derives from")
	}
	return t
}

// fail stops waiting for rank, unless it has already left or failed. why is the text of its Reason.
func (t *tally) fail(rank int, kind AbortKind, why string) {
	if t.record.value.has(rank) && t.requests[rank] != nil {
		t.requests[rank] = nil
		t.failures = append(t.failures, Abort{Kind: kind, Rank: rank, Reporter: noReporter, Detail: why})
	}
}

// failed returns the ranks that have failed.
func (t *tally) failed() []int {
	var ranks []int
	for _, f := range t.failures {
		ranks = append(ranks, f.Rank)
	}
	return ranks
}

// cleanUp returns a transaction that ends an abandoned run, or nil. The transaction normally deletes the
// record. If a spare or a replacement may still come and wait for the run, it marks the record as finished
// instead.
//
// parent adds what the caller knows apart from the leases. A process in parent.Members counts as alive even
// without a lease, so the run stays unless that process has left it. A process in parent.Evicted counts as
// gone even if it still has a lease.
func (v *view) cleanUp(parent *Record) *txn {
	t := v.tally()
	for rank, m := range v.record.value.Members {
		switch {
		case v.left[m.ID] != nil:
			continue
		case parent.Rank(m.ID) >= 0:
			return nil
		case v.present[m.ID] != nil && slices.Contains(parent.Evicted, m.ID):
			t.missing = append(t.missing, rank)
		}
	}
	if !v.record.exists() || v.record.value.Finished || !t.abandoned() {
		return nil
	}

	if tx := t.finish(); tx != nil {
		return t.whenUnchanged(tx)
	}
	if _, waiting := v.workers(); len(waiting) > 0 { // the next run needs the record; see expectedBack
		return nil
	}
	return t.whenUnchanged(v.endGeneration(rendezvous.Delete(recordKey)))
}

// finish returns a transaction that marks an abandoned run as finished, so that spares and replacements stop
// waiting for it. It returns nil if the run has failed. It also returns nil if no process can be waiting,
// because the job has no spares, no lost ranks, no missing workers and no candidates.
func (t *tally) finish() *txn {
	old := &t.record.value
	last := Record{Fence: old.Fence, Lost: t.lostAfter(nil), Finished: true}
	for _, rank := range t.departed {
		m := &old.Members[rank]
		if !t.left[m.ID].value.Orderly {
			return nil
		}
		last.Closed = append(last.Closed, m.LaunchRank)
	}
	if len(last.Closed) <= len(t.missing) {
		// A few missing ranks are tolerated, because a rank may crash between its last collective and its Close.
		// But if at least half have vanished, the job was killed after a few ranks had left it, and has not
		// finished.
		return nil
	}

	t.noteWorkers(&last)
	hasSpares := old.Members[0].Standby
	if !hasSpares && len(last.Lost) == 0 && last.Stragglers == 0 && len(t.candidates()) == 0 {
		return nil
	}
	return t.replaceRecord(last)
}

// lostIn returns the launch ranks of the members that a successor with the given members omits, unless they have left in
// good order.
func (t *tally) lostIn(members []Member) (lost []int) {
	for rank, m := range t.record.value.Members {
		departure := t.left[m.ID]
		orderly := slices.Contains(t.closing, rank) || (departure != nil && departure.value.Orderly)
		if !orderly && !holdsSlot(members, m.Slot, m.ID) {
			lost = append(lost, m.LaunchRank)
		}
	}
	return lost
}

// lostAfter returns Record.Lost for a successor with the given members.
func (t *tally) lostAfter(members []Member) []int {
	lost := slices.Concat(t.record.value.Lost, t.lostIn(members))
	lost = slices.DeleteFunc(lost, func(launchRank int) bool { return hasLaunchRank(members, launchRank) })
	slices.Sort(lost)
	return slices.Compact(lost)
}

// candidates returns the join requests, ordered by slot and then by arrival.
func (v *view) candidates() []*presence {
	var requests []*entry[presence]
	for _, p := range v.present {
		if p.value.isJoinRequest() {
			requests = append(requests, p)
		}
	}
	if len(requests) == 0 {
		return nil
	}

	slices.SortFunc(requests, func(a, b *entry[presence]) int {
		bySlot := cmp.Compare(a.value.self.Slot, b.value.self.Slot)
		byArrival := cmp.Compare(a.revision, b.revision)
		return cmp.Or(bySlot, byArrival)
	})

	// An admitted member does not overwrite its join request until it has something else to request. Such a
	// leftover request is not a candidate.
	admitted := map[string]bool{}
	for _, m := range v.record.value.Members {
		admitted[m.ID] = true
	}
	var candidates []*presence
	for _, p := range requests {
		if !admitted[p.value.self.ID] {
			candidates = append(candidates, &p.value)
		}
	}
	return candidates
}

// founders returns the candidates that would form a new run: the earliest one for each slot, in slot order,
// without spares and workers. later holds the candidates that have asked for a slot that was already requested.
func (v *view) founders() (first []Member, later duplicates) {
	for _, p := range v.candidates() {
		last := len(first) - 1
		switch {
		case p.self.isSpare() || p.self.isWorker():
			continue
		case last >= 0 && first[last].Slot == p.self.Slot:
			later = append(later, duplicate{first: first[last], second: p.self})
		default:
			first = append(first, p.self)
		}
	}
	return first, later
}

// admit returns members together with the candidates that are ready and find a free slot. Unless all is set,
// it considers only the candidates of a job with spares (Member.Standby). It does not modify members.
func (v *view) admit(members []Member, all bool) []Member {
	take := func(c Member, slot int) bool {
		i, taken := findSlot(members, slot)
		if taken || hasLaunchRank(members, c.LaunchRank) {
			return false
		}
		c.Slot = slot
		c.Late = true
		c.New = true
		members = slices.Insert(slices.Clip(members), i, c) // Clip makes Insert copy
		return true
	}

	// A restarted process gets its own slot before a spare does.
	var spares, workers []Member
	for _, p := range v.candidates() {
		// A candidate may have become ready for an earlier run with other settings, and not have seen this run yet.
		// Admitting it would fail all members.
		c := p.self
		fits := p.terms.Settings == v.record.value.Settings
		eligible := p.ready && fits && (all || c.Standby)
		if !eligible {
			continue
		}
		if c.isWorker() {
			workers = append(workers, c)
			continue
		}
		if !c.isSpare() {
			if admitted := take(c, c.Slot); admitted {
				continue
			}
		}
		if c.Standby {
			spares = append(spares, c)
		}
	}

	for _, c := range spares {
		for slot := range v.record.value.Size {
			if take(c, slot) {
				break
			}
		}
	}

	// Like any other rank, that of a worker is less than the world size that it has requested.
	sortByHost(workers)
	for _, c := range workers {
		for slot := range c.WorldSize {
			if take(c.withRank(slot), slot) {
				break
			}
		}
	}
	return members
}

// abandoned reports whether no member holds a lease.
func (t *tally) abandoned() bool { return len(t.departed)+len(t.missing) == len(t.requests) }

// anyPresent reports whether the request of some present member satisfies f.
func (t *tally) anyPresent(f func(*presence) bool) bool {
	for _, p := range t.requests {
		if p != nil && f(p) {
			return true
		}
	}
	return false
}

// guard makes tx fail if the coordinator has lost its lease or its role, or if a member that it counts as
// missing or failed has written its key again. tx may be nil.
func (t *tally) guard(tx *txn) *txn {
	if tx == nil {
		return nil
	}
	tx.when(coordinatorKey, t.coordinator.revision)
	return t.whenUnchanged(tx)
}

// whenUnchanged makes tx fail if a member that is missing or has failed has written its key after t was
// taken. That member has come back, and need not be evicted. The check is not required for safety, so
// conditions beyond the store's limit per transaction are omitted.
func (t *tally) whenUnchanged(tx *txn) *txn {
	ranks := slices.Concat(t.missing, t.failed())
	slices.Sort(ranks)
	for _, rank := range slices.Compact(ranks) {
		if len(tx.conds) == rdzv.MaxTxnOps {
			break
		}

		id := t.record.value.Members[rank].ID
		if stored := t.present[id]; stored != nil {
			tx.when(presencePrefix+id, stored.revision)
		} else if !t.unreadable[id] {
			tx.when(presencePrefix+id, absent)
		}
	}
	return tx
}

// serveCandidates starts a run, replacing any abandoned record, once all ranks have asked to join. Until
// then, it publishes what makes candidates give up: the end of the previous run, and the requests that
// compete for a slot.
func (t *tally) serveCandidates(lease rendezvous.LeaseID, timers timers) *txn {
	if tx := t.finish(); tx != nil {
		return tx
	}

	// A finished record is replaced only if at least one founder is fresh, that is, was not already waiting to
	// be admitted to the previous run. Suppose that spares took over all slots of that run, and that the
	// original ranks were restarted and have been waiting since. They fill every slot too, but must not run the
	// finished job again.
	founders, later := t.founders()
	members, complete := firstGeneration(founders)
	isFresh := func(m Member) bool { return !t.present[m.ID].value.hasWaited() }
	if complete && (!t.record.value.Finished || slices.ContainsFunc(members, isFresh)) {
		if timers.reviewer.awaitsSpare(t) {
			return nil
		}
		return t.startRun(members, timers.now)
	}
	if workers := timers.reviewer.numberWorkers(t); workers != nil {
		return t.startRun(workers, timers.now)
	}

	if slices.Equal(later, t.duplicates.value) {
		return nil
	}
	put := rendezvous.Put(duplicatesKey, encode(&later), lease)
	return write(put).when(duplicatesKey, t.duplicates.revision)
}

// startRun returns the transaction that commits a first generation.
func (t *tally) startRun(members []Member, now time.Time) *txn {
	request := t.present[members[0].ID]
	tx := t.replaceRecord(Record{
		Generation: t.firstGenerationAfter(),
		Fence:      t.record.value.firstFenceAfter(now),
		First:      true,
		Size:       len(members),
		Terms:      request.value.terms,
		Members:    members,
	})

	// The condition on the record is not enough, because the record is absent before a run and may be absent
	// again after it. A delayed copy of this transaction could then start the same run a second time. The join
	// request of rank 0 is gone by then, so this condition stops the copy.
	return tx.when(presencePrefix+members[0].ID, request.revision)
}

// firstGenerationAfter returns the generation number with which a run starts after the abandoned run in t. If
// a member has left the old run, the new one starts at 1. Otherwise the old run may only be cut off from the
// store and still be working, so the new run continues its numbers.
func (t *tally) firstGenerationAfter() int {
	if len(t.departed) > 0 {
		return 1
	}
	return t.record.value.Generation + 1
}

// firstFenceAfter returns the fencing number with which a run starts at the given time, if r is the last
// record that the store has. Later generations add 1 each.
//
// The store may know nothing of the previous run, because an embedded store ends with its run. The number
// therefore starts from the time in microseconds. An earlier run started from an earlier time, and could
// reach this number only by changing its membership more than once per microsecond.
func (r *Record) firstFenceAfter(now time.Time) uint64 {
	return max(r.Fence+1, uint64(max(0, now.UnixMicro())))
}

// firstGeneration returns the candidates whose slots are below the world size that rank 0 has requested, and
// reports whether to commit them as a generation.
func firstGeneration(candidates []Member) (members []Member, ready bool) {
	if len(candidates) == 0 || candidates[0].Slot != 0 {
		return nil, false
	}
	size := candidates[0].WorldSize
	end, _ := findSlot(candidates, size)
	members = candidates[:end]

	// If the ranks disagree on the size, the rest may never arrive. Those that are present form a
	// group, and then report the mismatch.
	complete := len(members) == size
	mismatch := slices.ContainsFunc(members, func(m Member) bool { return m.WorldSize != size })
	return members, complete || mismatch
}

// replaceRecord assigns r an ID and returns the transaction that commits it.
func (t *tally) replaceRecord(r Record) *txn {
	// The ID is a hash chain: it covers the previous ID, the coordinator's claim and the random member
	// IDs. That makes it unique without a source of randomness in the state machine.
	r.ID = t.record.value.ID ^ uint64(t.coordinator.revision)
	h := fnv.New64a()
	h.Write(encode(&r))
	r.ID = max(1, h.Sum64()) // 0 means no record

	tx := t.endGeneration(rendezvous.Put(recordKey, encode(&r), 0))
	tx.ops = append(tx.ops, rendezvous.Delete(duplicatesKey))
	return tx
}

// serveMembers returns the transaction of the first rule that applies to a group with present members,
// or nil.
func (t *tally) serveMembers(timers timers) *txn {
	if tx := t.completeGather(); tx != nil {
		return tx
	}
	if tx := t.detectFailure(); tx != nil {
		return tx
	}
	if tx := t.completeAgree(); tx != nil {
		return tx
	}
	if tx := t.commit(); tx != nil {
		return tx
	}
	return t.summarize(timers)
}

// completeGather publishes the values of an all-gather, unless the generation is aborted first.
func (t *tally) completeGather() *txn {
	if t.abort.exists() {
		return nil
	}
	round := t.gathered.value.round + 1
	for _, p := range t.requests {
		if p == nil || p.gatherRound != round {
			return nil
		}
	}

	result := gathered{round: round}
	for _, p := range t.requests {
		result.values = append(result.values, p.values...)
	}

	// A member that sees an abort but no result gives up. No result may follow that abort, or the
	// all-gather would succeed on the other members.
	return t.publish(gatheredKey, t.gathered.revision, &result).when(abortKey, absent)
}

// detectFailure aborts the generation if a member has failed, or has left during an all-gather.
func (t *tally) detectFailure() *txn {
	if t.abort.exists() {
		return nil
	}
	if len(t.failures) > 0 {
		return t.publish(abortKey, absent, &t.failures[0])
	}
	if t.restart != nil {
		return t.publish(abortKey, absent, t.restart)
	}

	// A departure alone is no failure: the others may still be finishing the last collective. But an
	// all-gather needs every member, and would wait forever.
	leavers := slices.Concat(t.departed, t.closing)
	if len(leavers) > 0 && t.anyPresent(t.isGathering) {
		return t.publish(abortKey, absent, &Abort{Kind: LeftEarly, Rank: leavers[0], Reporter: noReporter})
	}
	return nil
}

// isGathering reports whether p contributes to an all-gather that has no result yet.
func (v *view) isGathering(p *presence) bool { return p.gatherRound > v.gathered.value.round }

// isAgreeing reports whether p contributes to a round of Agree that has no result yet.
func (v *view) isAgreeing(p *presence) bool { return p.agreeRound > v.agreement.value.round }

// isWaiting reports whether p waits for the other members in a vote, an all-gather or Agree.
func (v *view) isWaiting(p *presence) bool { return p.voted || v.isGathering(p) || v.isAgreeing(p) }

// needsAll reports whether the group cannot go on until every member writes to the store.
func (t *tally) needsAll() bool {
	return t.abort.exists() || t.anyPresent(t.isWaiting)
}

// completeAgree publishes the result of Agree once every present member has contributed or voted.
func (t *tally) completeAgree() *txn {
	last := &t.agreement.value
	next := agreement{round: last.round + 1, flags: ^uint64(0)}
	excluded := t.excluded()
	contributed := false
	for rank, p := range t.requests {
		switch {
		case p == nil || p.closing:
			// It has failed, has left or is going to.
		case slices.Contains(last.failed, rank):
			// An earlier round has counted this rank as failed. The rank has a lease again, but has missed that
			// round and cannot catch up.
		case p.agreeRound > last.round:
			next.flags &= p.flags
			contributed = true
		case p.voted:
			// It waits for the others to vote, so waiting for its flags would be a deadlock.
			next.skipped = append(next.skipped, rank)
		case excluded[rank]:
			// Another member has called Shrink to get rid of it, probably because it is stuck.
			next.failed = append(next.failed, rank)
		default:
			// It is healthy, so the result must include its flags.
			return nil
		}
	}
	if !contributed {
		return nil // nobody has called Agree
	}

	failed := slices.Concat(last.failed, next.failed, t.failed())
	slices.Sort(failed)
	next.failed = slices.Compact(failed)

	// The compare-and-swap gives a round one result, even if two coordinators saw different members.
	return t.publish(agreementKey, t.agreement.revision, &next)
}

// commit replaces the record once every member has voted, closed, failed or been excluded.
func (t *tally) commit() *txn {
	survivors, allGrow, ready := t.survivors()
	if !ready {
		return nil
	}

	if !slices.ContainsFunc(survivors, func(m Member) bool { return !m.New }) {
		// New ranks cannot continue a group alone, because they have none of its state.
		survivors = nil
	}

	old := &t.record.value
	members := t.replenish(survivors, allGrow)
	mismatch := t.findMismatch(survivors)
	if mismatch != nil {
		members = survivors // the run ends here
	} else if len(members) < old.MinSize && len(survivors) == len(old.Members) {
		// The group is too small, and the next record would have the same members, so wait for replacements. A
		// record that evicts a rank is committed even if it is too small, because the eviction is what gets that
		// rank restarted.
		return nil
	}

	// Suppose that the test of the links has evicted the rank that serves the embedded store. That rank serves the
	// store until the next generation has connected. It may then exit without a handover. A spare may be behind
	// the same broken links, and the group would have no store to recover from that second failure. If the
	// survivors are enough, they therefore go on without any spare.
	host := old.StoreHost()
	handsOver := slices.Contains(t.departed, host) || slices.Contains(t.closing, host)
	losesStore := host >= 0 && !handsOver && !slices.ContainsFunc(survivors, func(m Member) bool { return m.HostsStore })
	if losesStore && len(old.SuspectLink) > 0 && len(survivors) >= old.MinSize {
		members = survivors
	}

	next := Record{
		Generation: old.Generation + 1,
		Fence:      old.Fence + 1,
		Size:       old.Size,
		Terms:      old.Terms,
		Members:    members,
		Lost:       t.lostAfter(members),
		Losses:     old.Losses + len(t.lostIn(members)),
		Mismatch:   mismatch,
	}
	next.StoreEnding = old.StoreEnding || losesStore
	next.SuspectLink = t.suspectLink(&next)
	for _, rank := range old.Without(&next) {
		if !slices.Contains(t.departed, rank) && !slices.Contains(t.closing, rank) {
			next.Evicted = append(next.Evicted, old.Members[rank].ID)
			next.Reasons = append(next.Reasons, Reason{LaunchRank: old.Members[rank].LaunchRank, Text: t.whyEvicted(rank)})
		}
	}

	tx := t.replaceRecord(next)
	t.deleteJoinRequests(tx, old.Without(&next))

	// Another coordinator may have completed a round of Agree that this view does not show, and declared more
	// ranks failed. Those ranks get ErrEvicted, so a record that still includes them must not be committed.
	return tx.when(agreementKey, t.agreement.revision)
}

// survivors returns the members of the next generation, whether they have all called Grow, and whether
// the vote is complete.
func (t *tally) survivors() (members []Member, allGrow, ready bool) {
	if !t.anyPresent(hasVoted) {
		// A failure alone changes no membership: the application has to ask for it.
		return nil, false, false
	}

	excluded := t.excluded()
	allGrow = true
	for rank, p := range t.requests {
		if p == nil || p.closing || excluded[rank] {
			continue
		}
		if !p.voted {
			// A healthy member is never left out, however slow it is.
			return nil, false, false
		}

		m := t.record.value.Members[rank]
		m.New = t.isNew(rank)
		members = append(members, m)
		allGrow = allGrow && p.vote.Grow
	}
	return members, allGrow, true
}

// replenish returns the survivors together with the candidates that join them.
func (t *tally) replenish(survivors []Member, grow bool) []Member {
	if len(survivors) == 0 {
		return nil
	}

	// Grow admits all candidates. Shrink admits only those of a job with spares, because its caller otherwise
	// expects no new ranks. If that leaves the group below its minimum size, Shrink admits all candidates too.
	// If even those are too few, none is admitted yet.
	minSize := t.record.value.MinSize
	if members := t.admit(survivors, grow); len(members) >= minSize {
		return members
	}
	if members := t.admit(survivors, true); len(members) >= minSize {
		return members
	}
	return survivors
}

// deleteJoinRequests makes tx delete the join requests that the given ranks have left in the store. A rank
// that froze right after its admission has never overwritten its request. After its eviction it would look
// like a candidate, and be admitted again and again until its lease ends.
func (t *tally) deleteJoinRequests(tx *txn, ranks []int) {
	for _, rank := range ranks {
		id := t.record.value.Members[rank].ID
		stored := t.present[id]
		if stored != nil && stored.value.isJoinRequest() && len(tx.ops) < rdzv.MaxTxnOps {
			tx.ops = append(tx.ops, rendezvous.Delete(presencePrefix+id))
		}
	}
}

// excluded reports for each rank whether the next generation omits it even if it is present. The vote
// of a single member is enough.
func (t *tally) excluded() []bool {
	excluded := make([]bool, len(t.requests))
	mark := func(ranks []int) {
		for _, rank := range ranks {
			if t.record.value.has(rank) {
				excluded[rank] = true
			}
		}
	}

	mark(t.agreement.value.failed)
	for _, p := range t.requests {
		if p != nil {
			mark(p.vote.Exclude)
		}
	}
	return excluded
}

// suspectLink reports which link the members of the new generation, next, must test before they communicate. It
// returns the ranks that the two ends of the link have in that generation, or nil if no test is needed.
//
// A link is suspect if its failure has aborted this generation, or if a member has named it in its vote. It no longer
// matters if one of its ends is not in next. A member may also ask for a test without suspecting a particular link.
func (t *tally) suspectLink(next *Record) []int {
	var suspects [][]int
	if abort := &t.abort.value; abort.Kind.IsOfLink() || abort.Kind == Stalled {
		suspects = append(suspects, []int{abort.Reporter, abort.Rank})
	}
	for _, p := range t.requests {
		if p != nil {
			suspects = append(suspects, p.vote.SuspectLink)
		}
	}

	old := &t.record.value
	for _, ends := range suspects {
		if len(ends) != 2 || !old.has(ends[0]) || !old.has(ends[1]) {
			continue
		}
		if remaining := old.Translate(ends, next); len(remaining) == 2 {
			return remaining
		}
	}

	// A member wants a test, but there is no suspect link. The test covers all hosts, so naming any link is
	// enough to request it.
	wantsTest := func(p *presence) bool { return p.vote.TestLinks }
	if t.anyPresent(wantsTest) && len(next.Members) >= 2 {
		return []int{0, 1}
	}
	return nil
}

// summarize publishes departures, suspects and the existence of joining ranks.
func (t *tally) summarize(timers timers) *txn {
	if t.abort.exists() {
		return nil
	}

	// Do not invite the program to call Grow while that would do harm. A missing rank cannot vote, so Grow would
	// evict it. An evicted rank that still serves the embedded store may exit at any moment, and Grow would then
	// fail on all ranks.
	members := t.record.value.Members
	canGrow := len(t.missing) == 0 && !timers.storeMayEnd
	next := summary{
		departures: t.departures(),
		suspects:   t.missing,
		joining:    canGrow && len(t.admit(members, true)) > len(members),
	}

	last := &t.summary.value
	same := slices.Equal(next.departures, last.departures) && slices.Equal(next.suspects, last.suspects)
	departuresCanWait := same || timers.deferSummary
	if next.joining == last.joining && departuresCanWait {
		return nil
	}
	return t.publish(summaryKey, t.summary.revision, &next)
}

// departures returns the members that have left, are closing or are waiting in Shrink. It requires that no
// member has failed, because it takes a nil request for a departure. That holds if the generation is not
// aborted and detectFailure has found nothing.
func (t *tally) departures() []Departure {
	var departures []Departure
	for rank, p := range t.requests {
		switch {
		case p == nil:
			announced := t.left[t.record.value.Members[rank].ID].value
			departures = append(departures, Departure{Rank: rank, Collectives: announced.Collectives})
		case p.closing:
			departures = append(departures, Departure{Rank: rank, Collectives: p.collectives, Closing: true})
		case p.voted && !p.vote.Grow:
			departures = append(departures, Departure{Rank: rank, Collectives: p.vote.Collectives, Shrinking: true})
		}
	}
	return departures
}
