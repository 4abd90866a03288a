package membership

import (
	"context"
	"time"
)

// A member has hung up if a connection of its process has ended without the notice that a live process gives. The kernel
// does that when the process exits. An outage ends no connection in that way, but a proxy or a firewall may, so the
// reviewer needs a second sign before it gives the member up.

// A hangUpWitness is a store that knows how the connections of its clients have ended.
type hangUpWitness interface {
	HasHungUp(ctx context.Context, lease int64) (bool, error)
}

// hasHungUp reports whether m, a member of l, has hung up. The built-in store knows that of every member. With another
// store, the evidence is a data connection, so it exists only for the member whose exit has aborted a group.
func (f *family) hasHungUp(ctx context.Context, l lineage, m *Member) bool {
	s := f.session
	witness, ok := s.store.Store.(hangUpWitness)
	if !ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		return f.hungUp == m.ID
	}

	// After an error, the next check asks again.
	ctx, cancel := s.sys.withTimeout(ctx, f.ttl)
	defer cancel()
	presence, err := s.store.Get(ctx, l.key(presencePrefix+m.ID))
	if err != nil || presence.Lease == 0 {
		return false
	}
	hungUp, err := witness.HasHungUp(ctx, presence.Lease)
	return err == nil && hungUp
}

// noteHangUp remembers the member whose data connection has ended, if that has aborted the generation of n. The program
// may close a subgroup with such an abort, and then recover the parent. The caller holds n.mu.
func (n *Node) noteHangUp() {
	abort := &n.m.public.abort
	record := &n.m.public.record.value
	if abort.exists() && abort.value.Kind == HungUp && record.has(abort.value.Rank) {
		n.family.hungUp = record.Members[abort.value.Rank].ID
	}
}

// A hangUpPoll asks the built-in store at intervals which of some members have hung up. It exists only during a
// recovery. At other times, a short disruption by a firewall must not cost a member its place. The session's lock guards it.
//
// Suppose that rank 2 crashes, and that rank 3 acknowledges the abort and then exits with log.Fatal. The others wait in
// Shrink for its vote. No call uses its data connections anymore, so without a poll, only the end of its lease would
// reveal the exit. The same holds for a member that exits while the next generation is connecting. The coordinator
// therefore polls all members, and each waiting member polls the coordinator in order to take over its role.
type hangUpPoll struct {
	family  *family
	lineage lineage
	members []Member

	hungUp  map[string]bool // the result of the latest round, by member ID
	running bool
	endedAt time.Time // of the latest round; at first, the start of the wait
}

// result returns the IDs of the members that are known to have hung up. It starts another round in the background if
// one is due, and otherwise sets the alarm for it.
func (p *hangUpPoll) result(alarm *alarm) map[string]bool {
	f := p.family
	if _, ok := f.session.store.Store.(hangUpWitness); !ok {
		return nil
	}
	if p.running || !alarm.passed(p.endedAt.Add(CappedTimeout(f.ttl)/10)) {
		return p.hungUp
	}

	d := &f.detector
	p.running = true
	d.tasks.start(func() {
		// One request at a time, so that a large group does not flood the store.
		hungUp := map[string]bool{}
		for _, m := range p.members {
			hungUp[m.ID] = f.hasHungUp(d.ctx, p.lineage, &m)
		}

		d.mu.Lock()
		defer d.mu.Unlock()
		p.hungUp = hungUp
		p.running = false
		p.endedAt = d.sys.now()
		d.changed()
	})
	return p.hungUp
}

// awaitsRecovery reports whether the member with the request p is waiting for the others in an aborted generation, or
// whether Shrink or Grow is still connecting the generation.
func (v *view) awaitsRecovery(p *presence) bool {
	if v.abort.exists() {
		return v.isWaiting(p)
	}
	return !v.record.value.First && !v.gathered.value.confirmed()
}

// pollMembers returns the IDs of the members that have hung up during a recovery.
func (r *reviewer) pollMembers(t *tally) map[string]bool {
	if !t.anyPresent(t.awaitsRecovery) {
		r.poll = nil
		return nil
	}

	if r.poll == nil {
		r.poll = &hangUpPoll{family: r.family, lineage: r.lineage, members: t.record.value.Members, endedAt: r.alarm.now}
	}
	return r.poll.result(r.alarm)
}

// pollCoordinator reports whether the coordinator has hung up during a recovery. The caller holds d.mu.
func (d *driver) pollCoordinator(alarm *alarm) bool {
	m := &d.m
	claim := &m.public.coordinator
	record := &m.public.record.value
	holder := record.Rank(claim.value)
	waiting := m.joined() && m.upToDate() && m.public.awaitsRecovery(&m.request)
	if !waiting || holder < 0 || m.coordinating() {
		d.poll = nil
		return false
	}

	// An older result does not count after a new claim. That claim is of another member, or of one that has reconnected.
	if d.poll == nil || d.polledClaim != claim.revision {
		d.poll = &hangUpPoll{family: d.family, lineage: d.lineage, members: record.Members[holder : holder+1], endedAt: alarm.now}
		d.polledClaim = claim.revision
	}
	return d.poll.result(alarm)[claim.value]
}
