package membership

import (
	"cmp"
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
	closed  int // the members that have left it without seeing an abort

	// The state of the data plane, by rank.
	testing, listening []bool
	decision           decision

	decided, connected  bool                   // the outcome of Confirm is known, and what it is
	agreeInputs, agreed [maxAgreeRounds]uint64 // the bits that the inputs and the result of Agree have cleared
	failed              []int                  // the ranks that Agree has gone on without
}

// isNested reports whether g is a subgroup of a subgroup.
func (g *simGroup) isNested() bool { return strings.Count(string(g.lineage), ".") == 2 }

// A decision is what rank 0 has broadcast.
type decision int

const (
	undecided decision = iota
	grow
	finish
)

// history holds what the invariants refer to.
type history struct {
	groups     map[uint64]*simGroup  // by ID
	current    map[lineage]*simGroup // the record in the store, or an empty one
	fence      uint64                // the highest of the root lineage
	evicted    map[string]bool       // member IDs, from the root lineage
	working    []*simGroup           // the generations of the root lineage that a process has received
	mismatched *simGroup             // the generation of the root lineage that has a mismatch, or nil
	tooFew     int                   // the calls of Change that have returned ErrTooFewRanks
	finished   bool                  // a run has been marked as finished
	violation  string                // the first one
	trace      []string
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
		isRestored := s.store.emptySince > 0 && s.store.keys[op.Key].Revision == absent && g != nil && g.ID == r.ID
		if !isRestored {
			s.observeRecord(l, &r)
		}
	case key == abortKey:
		s.check(g != nil && g.abort == nil, "an abort was overwritten, or has no generation")
		if g != nil {
			g.abort = new(Abort)
			_ = decode(op.Value, g.abort)
			s.logf("%s: abort %+v", l, *g.abort)
		}
	case key == gatheredKey:
		s.check(g != nil && g.abort == nil, "an all-gather has completed after an abort")
	case key == agreementKey && g != nil:
		var a agreement
		_ = decode(op.Value, &a)
		g.failed = append(g.failed, a.failed...)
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
			s.check(!slices.Contains(old.failed, rank), "%v has stayed although Agree went on without it", p)
			continue
		}
		isFinishing := (s.finishing || s.givingUp || old.Mismatch != nil) && (len(r.Members) == 0 || r.First)
		s.check(isFinishing || s.mayLose(p, old), "generation %d of %s has evicted the healthy %v", r.Generation, l, p)
		wasEvicted := len(r.Members) > 0 && !r.First && !p.leaving && !p.left && p.joined
		s.check(!wasEvicted || l != simRoot || slices.Contains(r.Evicted, m.ID), "the record does not say that %v was evicted", p)
		hasLeft := p.leaving && !s.overlapping && l == simRoot
		s.check(!hasLeft || !slices.Contains(r.Evicted, m.ID), "%v counts as evicted although it has left", p)
		if l == simRoot && slices.Contains(r.Evicted, m.ID) {
			s.evicted[m.ID] = true
		}
	}

	s.current[l] = next
	if r.ID != 0 {
		s.groups[r.ID] = next
	}
}

func countFunc(processes []*simProcess, f func(*simProcess) bool) int {
	n := 0
	for _, p := range processes {
		n += oneIf(f(p))
	}
	return n
}

// checkSuccession checks the numbers of a record.
func (s *simulation) checkSuccession(old, next *simGroup) {
	if next.Finished {
		s.finished = true
		isActive := func(p *simProcess) bool { return p.using != nil && !p.suspect }
		s.check(next.lineage == simRoot && !slices.ContainsFunc(old.members, isActive), "a working run was marked as finished")
		s.check(2*old.closed > len(old.members), "a run that has failed was marked as finished")
	}
	if next.ID == 0 && next.lineage == simRoot && s.skewed { // the next run has only its clock
		s.fence = 0
	}
	if next.ID == 0 || next.Finished {
		return
	}

	hasDiverged := func(p *simProcess) bool { return p.diverged }
	s.check(next.Mismatch == nil || slices.ContainsFunc(old.members, hasDiverged), "equal histories count as a mismatch")
	s.check(old.Mismatch == nil || next.First, "a generation with a mismatch has a successor")

	if next.Mismatch != nil && next.lineage == simRoot {
		s.mismatched = next
	}

	inSequence := next.First || next.Generation == old.Generation+1
	s.check(s.groups[next.ID] == nil && inSequence, "generation %d has a second successor", next.Generation-1)
	if next.lineage == simRoot {
		s.check(next.Fence > s.fence, "the fencing number has gone from %d to %d", s.fence, next.Fence)
		size := len(next.Members)
		s.check(!next.First || (size <= s.size && size >= cmp.Or(s.startSize, s.size)), "a run starts with %d of %d ranks", size, s.size)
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
		if s.isWorker(p) && next.lineage == simRoot {
			s.checkWorker(next, rank)
		}

		switch before := old.Rank(m.ID); {
		case before >= 0:
			s.check(m.Slot == old.Members[before].Slot && m.Late == old.Members[before].Late, "%v has changed its place", p)
			s.check(!m.New || !old.connected, "%v is still new after it has connected", p)
		case next.First:
			s.check(!m.Late && !m.New, "%v is late in a first generation", p)
			if next.lineage == simRoot && !p.joined { // one Join keeps its ID, even if an earlier run has evicted it
				delete(s.evicted, m.ID)
			}
		default:
			s.check(m.Late && m.New, "%v has joined a running group, but is not marked", p)
			s.check(p.prepared && p.settings == "version=1", "%v was admitted before it had prepared", p)
			s.check(!s.evicted[m.ID] || !p.joined, "%v has returned without joining again", p)
		}
	}

	hasState := func(m Member) bool { return !m.New }
	s.check(len(next.Members) == 0 || slices.ContainsFunc(next.Members, hasState), "new ranks continue a group alone")
}

// checkWorker checks the numbers that a worker has in a generation of the root lineage.
func (s *simulation) checkWorker(g *simGroup, rank int) {
	m := g.Members[rank]
	s.check(m.LaunchRank == m.Slot && m.Slot >= 0 && m.Slot < s.size, "a worker has slot %d and launch rank %d", m.Slot, m.LaunchRank)
	if !g.First {
		return
	}

	isLocal := func(other Member) bool { return other.Host == m.Host }
	followsLocal := rank > 0 && isLocal(g.Members[rank-1])
	s.check(m.Slot == rank, "a run of workers starts without slot %d", rank)
	s.check(followsLocal || !slices.ContainsFunc(g.Members[:rank], isLocal), "the ranks of %s are not consecutive", m.Host)
}

// mayLose reports whether the rule permits the eviction of p from g: a fault costs only the ranks that have it.
func (s *simulation) mayLose(p *simProcess, g *simGroup) bool {
	rank := slices.Index(g.members, p)
	isNew := g.Members[rank].New && !g.connected
	mayFailToConnect := s.overlapping || len(s.wasBroken) > 0 || len(g.Members) < s.minSize
	if p.suspect || (isNew && mayFailToConnect) {
		return true
	}

	// A process leaves if its Join fails, and leaves its subgroup with the root group.
	if s.overlapping && (!p.joined || g.lineage.isChild()) {
		return true
	}
	if g.lineage.isChild() {
		leavesRoot := s.finishing || s.givingUp || s.hasMismatch(p) || s.evicted[g.Members[rank].ID]
		isInBetween := s.nested && !g.isNested()
		if leavesRoot || isInBetween || slices.Contains(p.abandoned, g.ID) {
			return true
		}
	}

	for other, peer := range g.members {
		counts := !g.Members[other].New || g.connected // a new rank never costs an old one
		if counts && slices.ContainsFunc(s.wasBroken, func(broken func(a, b *simProcess) bool) bool { return broken(p, peer) }) {
			return true
		}
	}
	return false
}

// hasMismatch reports whether p is a member of a generation of the root lineage that has a mismatch, or was at its end.
func (s *simulation) hasMismatch(p *simProcess) bool {
	return s.mismatched != nil && slices.Contains(s.mismatched.members, p)
}

// received checks a generation that Join or Change has returned to p.
func (s *simulation) received(p *simProcess, gen *Generation) {
	g := s.groups[gen.ID]
	s.check(slices.Equal(gen.Members, g.Members) && g.members[gen.Self] == p, "members disagree on a generation")
	s.check(gen.First || g.connected, "generation %d was returned although it did not connect", gen.Generation)
	p.joined = true
	if g.lineage == simRoot && !slices.Contains(s.working, g) {
		s.working = append(s.working, g)
	}
}

// checkFindings checks that the detector of p accuses no member of g without a reason.
func (s *simulation) checkFindings(p *simProcess, g *simGroup, state *State) {
	for _, f := range state.Findings {
		peer := g.members[f.Rank]
		hasFault := peer.dead || peer.suspect || (peer.paused && !peer.held) || len(s.wasBroken) > 0
		hasMovedOn := f.State == Gone && (peer.left || s.current[g.lineage] != g || s.mayLose(peer, g))
		s.check(hasFault || hasMovedOn, "%v finds the healthy %v in state %d", p, peer, f.State)
	}
}

// exited checks the result of a process.
func (s *simulation) exited(p *simProcess) {
	switch {
	case errors.Is(p.result, ErrFinished):
		s.check(s.finished || (s.embedded && s.finishing), "%v takes a running job for finished", p)
	case p.result == nil || p.suspect || s.overlapping || s.store.lost:
	case errors.Is(p.result, ErrTooFewRanks) && !p.joined: // it has waited with the members
	case s.hasMismatch(p): // runMismatch checks the results
	case errors.Is(p.result, ErrEvicted): // observeRecord has checked the reason
	case !p.joined && (len(s.wasBroken) > 0 || s.givingUp || errors.Is(p.result, rendezvous.ErrDenied)):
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

	lost := func() []*simProcess {
		return slices.DeleteFunc(slices.Clone(before.members), func(p *simProcess) bool { return slices.Contains(s.latest().members, p) })
	}
	isExpected := func() bool {
		return slices.ContainsFunc(want.costs, func(cost []*simProcess) bool { return slices.Equal(lost(), lostIf(cost)) })
	}

	// A spare that has the fault too can be admitted before that shows, and takes a second recovery.
	limit := want.within
	var faultySpares []*simProcess
	for _, spare := range spares {
		if spare.dead {
			limit += withinLease
		} else if spare.suspect || slices.ContainsFunc(before.members, func(p *simProcess) bool { return s.isBroken(spare, p) }) {
			limit += withinLinks
			faultySpares = append(faultySpares, spare)
		}
	}

	recovered := func() bool {
		// A group that is too small waits for replacements, so its record is all there is to see.
		isSettled := s.isWorking() || s.awaitsReplacements() || s.isStrandedWith(faultySpares)
		return s.latest() != before && len(s.latest().members) <= s.size && isSettled && isExpected()
	}

	received := len(s.working)
	s.runUntil(limit, recovered)
	s.check(recovered(), "%v after %s, the group has lost %v and is working: %v; want %v", limit, name, lost(), s.isWorking(), want.costs)
	if s.violation == "" && s.isWorking() && !want.confusesSpares {
		s.checkReplaced(before, s.working[min(received, len(s.working)-1)], spares)
	}

	if s.subgroups && !s.store.lost {
		s.runFor(withinLinks)
		s.checkSubgroups()
	}
}

// isStrandedWith reports whether the group has connected with one of faultySpares, and has no store with which it
// could evict that spare. That happens if the fault has cost the rank with the embedded store, and that rank has
// exited without a handover.
func (s *simulation) isStrandedWith(faultySpares []*simProcess) bool {
	return s.store.lost && s.latest().connected && len(s.membersAmong(faultySpares)) > 0
}

// checkAfterHandover checks a job whose embedded store has moved, and whose faults have been repaired. No new process
// can find that store, but the group must admit the spares that were already waiting.
func (s *simulation) checkAfterHandover() {
	hasUsedSpares := func() bool {
		isAsLargeAsPossible := len(s.latest().members) == min(len(s.live()), s.size)
		return (s.isWorking() && isAsLargeAsPossible) || len(s.live()) < s.minSize
	}
	s.check(s.runUntil(3*simJoinTimeout, hasUsedSpares), "the group does not admit its spares after the handover")
}

// checkReplaced checks that the first generation that has worked after a fault includes the healthy spares.
func (s *simulation) checkReplaced(before, first *simGroup, spares []*simProcess) {
	size := len(before.members) - len(before.Without(&first.Record))
	for _, spare := range spares {
		// A spare that cannot reach most other hosts takes itself for the one that is cut off.
		reached, probed := 0, 0
		for _, ranks := range before.ranksByHost() {
			if p := before.members[ranks[0]]; p.host != spare.host {
				reached += oneIf(!s.isBroken(spare, p) && !p.paused)
				probed++
			}
		}
		if spare.suspect || 2*reached < probed || slices.ContainsFunc(first.members, func(p *simProcess) bool { return s.isBroken(spare, p) }) {
			return
		}
		size++
	}

	size = min(size, len(before.members))
	s.check(len(first.members) == size || first.StoreEnding, "the group continues with %d ranks, want %d", len(first.members), size)
}

// checkSubgroups checks that no subgroup still works with a rank that was evicted from the root group.
func (s *simulation) checkSubgroups() {
	for _, p := range s.live() {
		if p.paused || p.stuck || !p.client.Connected() {
			continue
		}

		working := 0
		for _, gen := range p.subgroups {
			if gen == nil {
				continue
			}
			working++
			for _, m := range gen.Members {
				s.check(!s.evicted[m.ID], "the subgroup of %v has kept the evicted member %s", p, m.ID)
			}
		}
		s.check(working == p.splits || s.overlapping || s.broken != nil, "a subgroup of %v does not recover", p)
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
		expectsWorker := s.auto && s.latest().Stragglers > 0
		s.check(isMarker && (mayKeepRecord || len(s.latest().Lost) > 0 || expectsWorker), "key %s remains after all processes have left", kv.Key)
	}
}
