package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/rendezvous"
)

var background = context.Background()

// A simGroup is what the simulation knows about a generation.
type simGroup struct {
	Record
	lineage lineage
	members []*simProcess // by rank
	abort   *Abort

	// The state of the data plane, by rank.
	testing, listening []bool
	decision           decision

	decided, connected  bool   // the outcome of Confirm is known, and what it is
	agreeInputs, agreed uint64 // the bits that the inputs and the result of Agree have cleared
}

// A decision is what rank 0 has broadcast.
type decision int

const (
	undecided decision = iota
	grow
	finish
)

// history holds what the invariants refer to.
type history struct {
	groups    map[uint64]*simGroup  // by ID
	current   map[lineage]*simGroup // the record in the store, or an empty one
	fence     uint64                // the highest of the root lineage
	evicted   map[string]bool       // member IDs, from the root lineage
	finished  bool                  // a run has been marked as finished
	violation string                // the first one
	trace     []string
}

func newHistory() history {
	return history{
		groups:  map[uint64]*simGroup{},
		current: map[lineage]*simGroup{simRoot: {}},
		evicted: map[string]bool{},
	}
}

var simRoot = rootLineage("", 0)

// latest returns the record of the root lineage.
func (s *simulation) latest() *simGroup { return s.current[simRoot] }

func (s *simulation) check(ok bool, format string, args ...any) {
	if !ok && s.violation == "" {
		s.violation = fmt.Sprintf(format, args...)
		s.logf("violation")
	}
}

func (s *simulation) logf(format string, args ...any) {
	if *showTrace {
		s.trace = append(s.trace, fmt.Sprintf("%7.3f ", s.elapsed.Seconds())+fmt.Sprintf(format, args...))
	}
}

// observe checks an operation that the store is about to apply.
func (s *simulation) observe(op rendezvous.Op) {
	l, key, _ := splitKey(op.Key)
	g := s.current[l]
	switch {
	case key == recordKey:
		var r Record
		s.check(op.Kind == rendezvous.OpDelete || decode(op.Value, &r) == nil, "malformed record")
		s.observeRecord(l, &r)
	case key == abortKey:
		s.check(g != nil && g.abort == nil, "an abort was overwritten, or has no generation")
		if g != nil {
			g.abort = new(Abort)
			_ = decode(op.Value, g.abort)
			s.logf("%s: abort %+v", l, *g.abort)
		}
	case key == coordinatorKey:
		s.logf("%s: coordinator %q", l, op.Value)
	}
}

// observeRecord checks the replacement of a record. r is zero if the record is deleted.
func (s *simulation) observeRecord(l lineage, r *Record) {
	old := s.current[l]
	if old == nil {
		old = new(simGroup)
	}
	next := &simGroup{Record: *r, lineage: l, testing: make([]bool, len(r.Members)), listening: make([]bool, len(r.Members))}
	var ids []string
	for _, m := range r.Members {
		if m.PID >= len(s.processes) || !strings.HasPrefix(m.ID, fmt.Sprint(m.PID, ".")) {
			s.check(false, "a malformed request was admitted")
			return
		}
		next.members = append(next.members, s.processes[m.PID])
		ids = append(ids, m.ID)
	}
	s.logf("%s: generation %d: %v, suspect link %v, finished %v", l, r.Generation, ids, r.SuspectLink, r.Finished)

	s.checkSuccession(old, next)
	s.checkMembers(old, next)
	for rank, m := range old.Members {
		p := old.members[rank]
		if r.Rank(m.ID) >= 0 {
			continue
		}
		isFinishing := s.finishing && len(r.Members) == 0
		s.check(isFinishing || s.mayLose(p, old), "generation %d of %s has evicted the healthy %v", r.Generation, l, p)
		if l == simRoot && slices.Contains(r.Evicted, m.ID) {
			s.evicted[m.ID] = true
		}
	}

	s.current[l] = next
	if r.ID != 0 {
		s.groups[r.ID] = next
	}
}

// checkSuccession checks the numbers of a record.
func (s *simulation) checkSuccession(old, next *simGroup) {
	if next.Finished {
		s.finished = true
		isActive := func(p *simProcess) bool { return p.using != nil && !p.suspect }
		s.check(next.lineage == simRoot && !slices.ContainsFunc(old.members, isActive), "a working run was marked as finished")
		hasLeft := func(p *simProcess) bool { return p.leaving || s.finishing }
		s.check(slices.ContainsFunc(old.members, hasLeft), "a run that has failed was marked as finished")
	}
	if next.ID == 0 || next.Finished {
		return
	}

	inSequence := next.First || next.Generation == old.Generation+1
	s.check(s.groups[next.ID] == nil && inSequence, "generation %d has a second successor", next.Generation-1)
	if next.lineage == simRoot {
		s.check(next.Fence > s.fence, "the fencing number has gone from %d to %d", s.fence, next.Fence)
		s.check(!next.First || len(next.Members) == s.size, "a run starts with %d of %d ranks", len(next.Members), s.size)
		s.fence = next.Fence
	}
}

// checkMembers checks who is in a record.
func (s *simulation) checkMembers(old, next *simGroup) {
	for rank, m := range next.Members {
		p := next.members[rank]
		s.check(rank == 0 || next.Members[rank-1].Slot < m.Slot, "slots are not unique and ordered")
		s.check(!hasLaunchRank(next.Members[:rank], m.LaunchRank), "launch rank %d is a member twice", m.LaunchRank)
		s.check(p.unwanted || m.Slot < s.size, "%v has slot %d", p, m.Slot)

		switch before := old.Rank(m.ID); {
		case before >= 0:
			s.check(m.Slot == old.Members[before].Slot && m.Late == old.Members[before].Late, "%v has changed its place", p)
			s.check(!m.New || !old.connected, "%v is still new after it has connected", p)
		case next.First:
			s.check(!m.Late && !m.New, "%v is late in a first generation", p)
		default:
			s.check(m.Late && m.New, "%v has joined a running group, but is not marked", p)
			s.check(p.prepared && p.settings == "version=1", "%v was admitted before it had prepared", p)
			s.check(!s.evicted[m.ID] || !p.joined, "%v has returned without joining again", p)
			s.check(len(next.Without(&old.Record)) < len(next.Members), "new ranks continue a group alone")
		}
	}
}

// mayLose reports whether the rule permits the eviction of p from g: a fault costs only the ranks that have it.
func (s *simulation) mayLose(p *simProcess, g *simGroup) bool {
	rank := slices.Index(g.members, p)
	isNew := g.Members[rank].New && !g.connected
	if p.suspect || (isNew && (s.overlapping || len(s.wasBroken) > 0)) {
		return true
	}

	// A process leaves if its Join fails, and leaves its subgroup with the root group.
	if s.overlapping && (!p.joined || g.lineage.isChild()) {
		return true
	}
	if g.lineage.isChild() && (s.finishing || s.evicted[g.Members[rank].ID]) {
		return true
	}

	for other, peer := range g.members {
		counts := !g.Members[other].New || g.connected // a new rank never costs an old one
		if counts && slices.ContainsFunc(s.wasBroken, func(broken func(a, b *simProcess) bool) bool { return broken(p, peer) }) {
			return true
		}
	}
	return false
}

// received checks a generation that Join or Change has returned to p.
func (s *simulation) received(p *simProcess, gen *Generation) {
	g := s.groups[gen.ID]
	s.check(slices.Equal(gen.Members, g.Members) && g.members[gen.Self] == p, "members disagree on a generation")
	s.check(gen.First || g.connected, "generation %d was returned although it did not connect", gen.Generation)
	p.joined = true
}

// exited checks the result of a process.
func (s *simulation) exited(p *simProcess) {
	switch {
	case errors.Is(p.result, ErrFinished):
		s.check(s.finished || (s.embedded && s.finishing), "%v takes a running job for finished", p)
	case p.result == nil || p.suspect || s.overlapping || s.store.lost:
	case errors.Is(p.result, ErrEvicted): // observeRecord has checked the reason
	case !p.joined && len(s.wasBroken) > 0:
	default:
		s.check(false, "the healthy %v has failed: %v", p, p.result)
	}
}

// checkRecovery runs the recovery from a single fault that has struck the generation before. spares were
// waiting at that time.
func (s *simulation) checkRecovery(name string, want *expectation, before *simGroup, spares []*simProcess) {
	members := len(before.members)
	lostIf := func(cost []*simProcess) []*simProcess {
		return slices.DeleteFunc(slices.Clone(before.members), func(p *simProcess) bool { return !slices.Contains(cost, p) })
	}
	if len(lostIf(want.costs[0])) == members {
		s.overlapping = true // nobody is left to recover
		return
	}

	// A group that is too small waits for replacements, so its record is all there is to see.
	isWaiting := func() bool { return len(s.latest().members) < s.minSize && s.latest().abort == nil }
	lost := func() []*simProcess {
		return slices.DeleteFunc(slices.Clone(before.members), func(p *simProcess) bool { return slices.Contains(s.latest().members, p) })
	}
	isExpected := func() bool {
		return slices.ContainsFunc(want.costs, func(cost []*simProcess) bool { return slices.Equal(lost(), lostIf(cost)) })
	}
	recovered := func() bool { return s.latest() != before && (s.isWorking() || isWaiting()) && isExpected() }

	// A spare that has the fault too can be admitted before that shows, and takes a second recovery.
	isUsable := func(spare *simProcess) bool {
		return !spare.suspect && !slices.ContainsFunc(before.members, func(p *simProcess) bool { return s.isBroken(spare, p) })
	}
	limit := want.within
	usable := 0
	for _, spare := range spares {
		if isUsable(spare) {
			usable++
		} else if spare.dead {
			limit += s.exitLimit()
		} else {
			limit += withinLinks
		}
	}

	s.runUntil(limit, recovered)
	s.check(recovered(), "%v after %s, the group has lost %v and is working: %v; want %v", limit, name, lost(), s.isWorking(), want.costs)
	if usable == len(spares) && !s.latest().StoreEnding {
		size := min(members, members-len(lost())+usable)
		s.check(len(s.latest().members) == size || size < s.minSize, "after %s, the group has %d ranks, want %d", name, len(s.latest().members), size)
	}

	if s.subgroups && !s.store.lost {
		s.runFor(withinLinks)
		s.checkSubgroups()
	}
}

// checkSubgroups checks that no subgroup still works with a rank that was evicted from the root group.
func (s *simulation) checkSubgroups() {
	for _, p := range s.live() {
		if p.subgroup == nil || p.paused || p.stuck || !p.client.Connected() {
			continue
		}
		for _, m := range p.subgroup.Members {
			s.check(!s.evicted[m.ID], "the subgroup of %v has kept the evicted member %s", p, m.ID)
		}
	}
}

// checkAtRest checks a job that is complete and has no faults.
func (s *simulation) checkAtRest() {
	s.checkSubgroups()
	for _, p := range s.live() {
		leases, watches := p.client.load()
		s.check(leases == 1 && watches <= 2, "%v has %d leases and %d watches", p, leases, watches)
	}

	v, err := newMirror(s.store.list(allKeys)).view(simRoot)
	s.check(err == nil && v.running(), "the group has no coordinator")
	s.check(len(v.tally().missing) == 0, "a member has not registered again")
	s.check(len(v.summary.value.suspects) == 0 && !v.summary.value.joining, "the summary is out of date")
}

// checkLeftovers checks the store after all processes have left.
func (s *simulation) checkLeftovers(mayKeepRecord bool) {
	for _, kv := range s.store.list("") {
		l, key, _ := splitKey(kv.Key)
		isMarker := l == simRoot && key == recordKey && s.latest().Finished
		s.check(isMarker && (mayKeepRecord || len(s.latest().Lost) > 0), "key %s remains after all processes have left", kv.Key)
	}
}
