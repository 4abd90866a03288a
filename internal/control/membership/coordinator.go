package membership

import (
	"cmp"
	"hash/fnv"
	"slices"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// A tally sorts the members of a record by the state of their keys.
type tally struct {
	*view
	requests []*presence // by rank; nil unless the member is present
	left     []int
	missing  []int // ranks that have no lease although they have not left
}

// noRequest stands for the presence of a member that has written nothing for this generation yet.
var noRequest presence

func (v *view) tally() tally {
	r := &v.record.value
	t := tally{view: v, requests: make([]*presence, len(r.Members))}
	for rank := range r.Members {
		id := r.Members[rank].ID
		switch p := v.present[id]; {
		case v.left[id] != nil:
			t.left = append(t.left, rank)
		case p == nil:
			t.missing = append(t.missing, rank)
		case p.value.record == r.ID:
			t.requests[rank] = &p.value
		default:
			t.requests[rank] = &noRequest
		}
	}
	return t
}

// abandoned reports whether no member is present.
func (t *tally) abandoned() bool { return len(t.left)+len(t.missing) == len(t.requests) }

// whenStillMissing makes tx fail if a missing member has registered again. This avoids needless
// evictions but is not required for safety, so the conditions that do not fit are omitted.
func (t *tally) whenStillMissing(tx *txn) *txn {
	for _, rank := range t.missing[:min(len(t.missing), rendezvous.MaxTxnOps-len(tx.conds))] {
		tx.when(presencePrefix+t.record.value.Members[rank].ID, 0)
	}
	return tx
}

// coordinate returns the coordinator's next transaction, or nil.
func (m *machine) coordinate(timers timers) *txn {
	if m.all.coordinator.value != m.self.ID {
		return nil
	}
	switch t := m.all.tally(); {
	case timers.patient && len(t.missing) > 0:
	case t.abandoned():
		return t.fence(t.form(m.lease))
	case t.record.value.Rank(m.self.ID) >= 0:
		for _, rule := range []func() *txn{t.completeGather, t.detectFailure, t.completeAgree, t.commit} {
			if tx := rule(); tx != nil {
				return t.fence(tx)
			}
		}
		return t.fence(t.summarize(timers.deferSummary))
	}
	return nil
}

// fence makes tx fail if the coordinator has itself lost its lease. tx may be nil.
func (t *tally) fence(tx *txn) *txn {
	if tx == nil {
		return nil
	}
	return t.whenStillMissing(tx.when(coordinatorKey, t.coordinator.revision))
}

// candidates returns the earliest join request for each slot, in slot order, and the later ones.
func (v *view) candidates() (first []Member, later duplicates) {
	var requests []*entry[presence]
	members := v.record.value.Members
	for id, p := range v.present {
		if p.value.record != 0 {
			continue
		}
		if i, found := findSlot(members, p.value.self.Slot); !found || members[i].ID != id {
			requests = append(requests, p)
		}
	}
	slices.SortFunc(requests, func(a, b *entry[presence]) int {
		return cmp.Or(cmp.Compare(a.value.self.Slot, b.value.self.Slot), cmp.Compare(a.revision, b.revision))
	})
	first = make([]Member, 0, len(requests))
	for _, p := range requests {
		if n := len(first); n > 0 && first[n-1].Slot == p.value.self.Slot {
			later = append(later, duplicate{first[n-1], p.value.self})
		} else {
			first = append(first, p.value.self)
		}
	}
	return first, later
}

func findSlot(members []Member, slot int) (int, bool) {
	return slices.BinarySearchFunc(members, slot, func(m Member, slot int) int { return cmp.Compare(m.Slot, slot) })
}

// admit adds the candidates whose slots are free to a copy of members.
func (v *view) admit(members []Member) []Member {
	candidates, _ := v.candidates()
	for _, c := range candidates {
		if i, taken := findSlot(members, c.Slot); !taken {
			members = slices.Insert(slices.Clip(members), i, c)
		}
	}
	return members
}

// form commits generation 1, replacing any abandoned record, once all ranks have asked to join. If
// they disagree on the size, it commits those that are present, which then report the mismatch.
func (t *tally) form(lease rendezvous.LeaseID) *txn {
	members, later := t.candidates()
	if len(members) > 0 && members[0].Slot == 0 {
		size := members[0].WorldSize
		n, _ := findSlot(members, size)
		if n == size || slices.ContainsFunc(members[:n], func(m Member) bool { return m.WorldSize != size }) {
			return t.replaceRecord(Record{Generation: 1, Members: members[:n]})
		}
	}
	if slices.Equal(later, t.duplicates.value) {
		return nil
	}
	return write(rendezvous.Put(duplicatesKey, encode(&later), lease)).when(duplicatesKey, t.duplicates.revision)
}

// replaceRecord returns the transaction that commits r. The ID of r is a hash chain over random
// member IDs.
func (t *tally) replaceRecord(r Record) *txn {
	r.ID = t.record.value.ID ^ uint64(t.coordinator.revision)
	h := fnv.New64a()
	h.Write(encode(&r))
	r.ID = max(1, h.Sum64())
	tx := t.endGeneration(rendezvous.Put(recordKey, encode(&r), 0))
	tx.ops = append(tx.ops, rendezvous.Delete(duplicatesKey))
	return tx
}

// completeGather publishes the values of an all-gather, unless the generation is aborted first.
func (t *tally) completeGather() *txn {
	round := t.gathered.value.round + 1
	if t.abort.exists() || slices.ContainsFunc(t.requests, func(p *presence) bool { return p == nil || p.gatherRound != round }) {
		return nil
	}
	result := gathered{round: round}
	for _, p := range t.requests {
		result.values = append(result.values, p.value)
	}
	return t.publish(gatheredKey, t.gathered.revision, &result).when(abortKey, 0)
}

// detectFailure aborts the generation if a member has lost its lease or left during an all-gather.
func (t *tally) detectFailure() *txn {
	gathering := func(p *presence) bool { return p != nil && p.gatherRound > t.gathered.value.round }
	switch {
	case t.abort.exists():
	case len(t.missing) > 0:
		return t.publish(abortKey, 0, &Abort{Kind: LeaseEnded, Rank: t.missing[0], Reporter: -1})
	case len(t.left) > 0 && slices.ContainsFunc(t.requests, gathering):
		return t.publish(abortKey, 0, &Abort{Kind: LeftEarly, Rank: t.left[0], Reporter: -1})
	}
	return nil
}

// completeAgree publishes the result of Agree once every present member has contributed or voted.
func (t *tally) completeAgree() *txn {
	last, contributed := &t.agreement.value, false
	flags, skipped := ^uint64(0), []int(nil)
	for rank, p := range t.requests {
		switch {
		case p == nil || slices.Contains(last.failed, rank):
		case p.agreeRound > last.round:
			flags, contributed = flags&p.flags, true
		case p.voted:
			skipped = append(skipped, rank)
		default:
			return nil
		}
	}
	if !contributed {
		return nil
	}
	failed := slices.Concat(last.failed, t.missing)
	slices.Sort(failed)
	return t.publish(agreementKey, t.agreement.revision, &agreement{last.round + 1, flags, slices.Compact(failed), skipped})
}

// excluded returns the ranks that the next generation omits even if they are present.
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

// commit replaces the record once every member has voted, left, lost its lease or been excluded.
func (t *tally) commit() *txn {
	if !slices.ContainsFunc(t.requests, func(p *presence) bool { return p != nil && p.voted }) {
		return nil
	}
	old, excluded, grow := &t.record.value, t.excluded(), true
	next := Record{Generation: old.Generation + 1}
	for rank, p := range t.requests {
		switch {
		case p == nil || excluded[rank]:
		case !p.voted:
			return nil
		default:
			next.Members, grow = append(next.Members, old.Members[rank]), grow && p.vote.Grow
		}
	}
	if grow && len(next.Members) > 0 {
		next.Members = t.admit(next.Members)
	}
	if a := t.abort.value; a.Kind == LinkFailure && old.has(a.Rank) && old.has(a.Reporter) {
		if link := []int{next.Rank(old.Members[a.Reporter].ID), next.Rank(old.Members[a.Rank].ID)}; slices.Min(link) >= 0 {
			next.SuspectLink = link
		}
	}
	return t.replaceRecord(next).when(agreementKey, t.agreement.revision)
}

// summarize publishes departures and the existence of joining ranks.
func (t *tally) summarize(deferDepartures bool) *txn {
	if t.abort.exists() {
		return nil
	}
	members, last := t.record.value.Members, &t.summary.value
	var departures []Departure
	for rank, p := range t.requests {
		if p == nil {
			departures = append(departures, Departure{Rank: rank, Collectives: t.view.left[members[rank].ID].value.Collectives})
		} else if p.voted && !p.vote.Grow {
			departures = append(departures, Departure{Rank: rank, Collectives: p.vote.Collectives, Shrinking: true})
		}
	}
	joining := len(t.admit(members)) > len(members)
	if joining == last.joining && (deferDepartures || slices.Equal(departures, last.departures)) {
		return nil
	}
	return t.publish(summaryKey, t.summary.revision, &summary{joining, departures})
}

// cleanUp returns a transaction that deletes an abandoned lineage, or nil.
func (v *view) cleanUp() *txn {
	if t := v.tally(); v.record.exists() && t.abandoned() {
		return t.whenStillMissing(v.endGeneration(rendezvous.Delete(recordKey)))
	}
	return nil
}
