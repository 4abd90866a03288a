package membership

import (
	"cmp"
	"hash/fnv"
	"slices"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// coordinate returns the coordinator's next transaction, or nil.
func (m *machine) coordinate(timers timers) *txn {
	if m.all.coordinator.value != m.self.ID {
		// The views advance independently. This one does not show the claim yet, or already shows the
		// loss of the role.
		return nil
	}

	t := m.all.tally()
	if timers.patient && len(t.missing) > 0 {
		// The missing members may be healthy and about to register again.
		return nil
	}
	if t.abandoned() {
		return t.fence(t.form(m.lease))
	}
	if !t.hasMember(m.self.ID) {
		// A member will take over; see shouldClaim.
		return nil
	}
	return t.fence(t.serveMembers(timers.deferSummary))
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
// A lineage without a record counts as abandoned. Any participant may delete an abandoned record; see
// cleanUp. All-gathers complete and summaries are published only while a generation is running, whereas
// Agree also works in an aborted one.
type tally struct {
	*view
	requests []*presence // by rank; nil unless the member is present
	departed []int       // ranks that have announced their departure
	closing  []int       // present ranks that are going to leave
	missing  []int       // ranks that have no lease although they have not left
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
			t.missing = append(t.missing, rank)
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
	return t
}

// cleanUp returns a transaction that deletes an abandoned lineage, or nil.
func (v *view) cleanUp() *txn {
	t := v.tally()
	if !v.record.exists() || !t.abandoned() {
		return nil
	}
	return t.whenStillMissing(v.endGeneration(rendezvous.Delete(recordKey)))
}

// candidates returns the earliest join request for each slot, in slot order, and the later ones.
func (v *view) candidates() (first []Member, later duplicates) {
	var requests []*entry[presence]
	for id, p := range v.present {
		// The join request of an admitted member remains until it has something else to request.
		if p.value.isJoinRequest() && !holdsSlot(v.record.value.Members, p.value.self.Slot, id) {
			requests = append(requests, p)
		}
	}

	slices.SortFunc(requests, func(a, b *entry[presence]) int {
		bySlot := cmp.Compare(a.value.self.Slot, b.value.self.Slot)
		byArrival := cmp.Compare(a.revision, b.revision)
		return cmp.Or(bySlot, byArrival)
	})

	first = make([]Member, 0, len(requests))
	for _, p := range requests {
		candidate := p.value.self
		last := len(first) - 1
		if last >= 0 && first[last].Slot == candidate.Slot {
			later = append(later, duplicate{first: first[last], second: candidate})
		} else {
			first = append(first, candidate)
		}
	}
	return first, later
}

// admit returns members together with the candidates whose slots are free. It does not modify members.
func (v *view) admit(members []Member) []Member {
	candidates, _ := v.candidates()
	for _, c := range candidates {
		if i, taken := findSlot(members, c.Slot); !taken {
			members = slices.Insert(slices.Clip(members), i, c) // Clip makes Insert copy
		}
	}
	return members
}

// abandoned reports whether no member is present.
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

// fence makes tx fail if the coordinator has lost its lease or its role, or if a missing member is
// back. tx may be nil.
func (t *tally) fence(tx *txn) *txn {
	if tx == nil {
		return nil
	}
	tx.when(coordinatorKey, t.coordinator.revision)
	return t.whenStillMissing(tx)
}

// whenStillMissing makes tx fail if a missing member has registered again. This avoids needless
// evictions but is not required for safety, so the conditions that do not fit are omitted.
func (t *tally) whenStillMissing(tx *txn) *txn {
	for _, rank := range t.missing {
		if len(tx.conds) == rendezvous.MaxTxnOps {
			break
		}
		tx.when(presencePrefix+t.record.value.Members[rank].ID, absent)
	}
	return tx
}

// form commits generation 1, replacing any abandoned record, once all ranks have asked to join. Until
// then, it publishes the requests that compete for a slot, so that the later ones can give up.
func (t *tally) form(lease rendezvous.LeaseID) *txn {
	candidates, later := t.candidates()
	if members, ready := firstGeneration(candidates); ready {
		return t.replaceRecord(Record{Generation: 1, Members: members})
	}

	if slices.Equal(later, t.duplicates.value) {
		return nil
	}
	put := rendezvous.Put(duplicatesKey, encode(&later), lease)
	return write(put).when(duplicatesKey, t.duplicates.revision)
}

// firstGeneration returns the candidates within the world size that rank 0 has requested, and whether
// to commit them.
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
func (t *tally) serveMembers(deferDepartures bool) *txn {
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
	return t.summarize(deferDepartures)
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
		result.values = append(result.values, p.value)
	}

	// A member that sees an abort but no result gives up. No result may follow that abort, or the
	// all-gather would succeed on the other members.
	return t.publish(gatheredKey, t.gathered.revision, &result).when(abortKey, absent)
}

// detectFailure aborts the generation if a member has lost its lease or left during an all-gather.
func (t *tally) detectFailure() *txn {
	if t.abort.exists() {
		return nil
	}
	if len(t.missing) > 0 {
		return t.publish(abortKey, absent, &Abort{Kind: LeaseEnded, Rank: t.missing[0], Reporter: noReporter})
	}

	// A departure alone is no failure: the others may still be finishing the last collective. But an
	// all-gather needs every member, and would wait forever.
	gathering := func(p *presence) bool { return p.gatherRound > t.gathered.value.round }
	leavers := slices.Concat(t.departed, t.closing)
	if len(leavers) > 0 && t.anyPresent(gathering) {
		return t.publish(abortKey, absent, &Abort{Kind: LeftEarly, Rank: leavers[0], Reporter: noReporter})
	}
	return nil
}

// completeAgree publishes the result of Agree once every present member has contributed or voted.
func (t *tally) completeAgree() *txn {
	last := &t.agreement.value
	next := agreement{round: last.round + 1, flags: ^uint64(0)}
	contributed := false
	for rank, p := range t.requests {
		switch {
		case p == nil || p.closing:
			// It has lost its lease, has left or is going to.
		case slices.Contains(last.failed, rank):
			// It has registered again, but has missed a round and cannot catch up.
		case p.agreeRound > last.round:
			next.flags &= p.flags
			contributed = true
		case p.voted:
			// It waits for the others to vote, so waiting for its flags would be a deadlock.
			next.skipped = append(next.skipped, rank)
		default:
			// It is healthy, so the result must include its flags.
			return nil
		}
	}
	if !contributed {
		return nil // nobody has called Agree
	}

	failed := slices.Concat(last.failed, t.missing)
	slices.Sort(failed)
	next.failed = slices.Compact(failed)

	// The compare-and-swap gives a round one result, even if two coordinators saw different members.
	return t.publish(agreementKey, t.agreement.revision, &next)
}

// commit replaces the record once every member has voted, closed, lost its lease or been excluded.
func (t *tally) commit() *txn {
	if !t.anyPresent(hasVoted) {
		// A failure alone changes no membership: the application has to ask for it.
		return nil
	}

	old := &t.record.value
	next := Record{Generation: old.Generation + 1}
	excluded := t.excluded()
	allGrow := true
	for rank, p := range t.requests {
		if p == nil || p.closing || excluded[rank] {
			continue
		}
		if !p.voted {
			// A healthy member is never left out, however slow it is.
			return nil
		}
		next.Members = append(next.Members, old.Members[rank])
		allGrow = allGrow && p.vote.Grow
	}

	// A member that called Shrink expects no new ranks. Nor can new ranks continue a group alone,
	// because they have none of its state.
	if allGrow && len(next.Members) > 0 {
		next.Members = t.admit(next.Members)
	}
	next.SuspectLink = t.suspectLink(&next)

	// A round of Agree that this view does not show may have declared more ranks failed. They are told
	// that they are evicted, so the record must omit them.
	return t.replaceRecord(next).when(agreementKey, t.agreement.revision)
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

// suspectLink returns the ranks in next of the two members whose connection aborted this generation.
// It returns nil if there was no such abort, or if next omits either end.
func (t *tally) suspectLink(next *Record) []int {
	old := &t.record.value
	abort := &t.abort.value
	if abort.Kind != LinkFailure || !old.has(abort.Rank) || !old.has(abort.Reporter) {
		return nil
	}

	reporter := next.Rank(old.Members[abort.Reporter].ID)
	peer := next.Rank(old.Members[abort.Rank].ID)
	if reporter < 0 || peer < 0 {
		return nil
	}
	return []int{reporter, peer}
}

// summarize publishes departures and the existence of joining ranks.
func (t *tally) summarize(deferDepartures bool) *txn {
	if t.abort.exists() {
		return nil
	}

	members := t.record.value.Members
	next := summary{
		departures: t.departures(),
		joining:    len(t.admit(members)) > len(members),
	}

	last := &t.summary.value
	departuresDue := !deferDepartures && !slices.Equal(next.departures, last.departures)
	if next.joining == last.joining && !departuresDue {
		return nil
	}
	return t.publish(summaryKey, t.summary.revision, &next)
}

// departures returns the members that have left, are closing or are waiting in Shrink. No member may be
// missing, which holds if the generation is not aborted and detectFailure has found nothing.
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
