package membership

// This file has the rules for workers, which are the participants that ask to join without a rank.
//
// The coordinator numbers a worker in the transaction that commits the worker's first record. There is no separate
// assignment that could be lost, outlive its worker or disagree with the record. For example, the world size is 3,
// and the workers A and C run on one host and B on another:
//
//  1. A, B and C write join requests without a slot. A becomes the coordinator.
//  2. A commits a record in which A has slot 0, C slot 1 and B slot 2. The slots are also their launch ranks.
//  3. D arrives. All slots below its world size are taken, so it waits.
//  4. C crashes, and the others shrink the group. Their next Grow gives slot 1 to D.
//
// If C has crashed before step 2 and its lease has yet to end, the record includes it. That generation cannot connect,
// so Join starts over on A and B; see InterruptedError. The next record numbers all its workers anew.

import (
	"cmp"
	"context"
	"hash/maphash"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
)

// AutoConfig configures a node whose rank is launcher.AutoRank.
type AutoConfig struct {
	// StartSize is the number of workers with which a run may start before all have arrived, or 0 if it needs all.
	StartSize int
	// StartDelay is how long a run that could start waits for further workers.
	StartDelay time.Duration
	// PerProcess makes all nodes of this process stand for the same worker, as nodes with the same rank do; see
	// freeLineage. Otherwise each node is a worker of its own.
	PerProcess bool
}

// isWorker reports whether m asks to join without a rank. That is never so for a member of a record.
func (m *Member) isWorker() bool { return m.Slot == launcher.AutoRank }

// withRank returns the worker m with the given slot and launch rank.
func (m *Member) withRank(rank int) Member {
	numbered := *m
	numbered.Slot = rank
	numbered.LaunchRank = rank
	return numbered
}

// sortByHost puts the workers of each host next to each other. The order does not depend on their arrival, so the
// same processes get the same ranks in each group that they join.
func sortByHost(workers []Member) {
	slices.SortFunc(workers, func(a, b Member) int {
		return cmp.Or(
			cmp.Compare(a.Host, b.Host),
			cmp.Compare(a.PIDNamespace, b.PIDNamespace), // tells apart machines that have the same name
			cmp.Compare(a.PID, b.PID),
			cmp.Compare(a.ID, b.ID),
		)
	})
}

// workers returns the candidates without a rank, in order of arrival. waiting holds those that were ready to be
// admitted to the previous run, and fresh the others.
func (v *view) workers() (fresh, waiting []Member) {
	for _, p := range v.candidates() {
		switch {
		case !p.self.isWorker():
		case p.hasWaited():
			waiting = append(waiting, p.self)
		default:
			fresh = append(fresh, p.self)
		}
	}
	return fresh, waiting
}

// originSeed is constant within a process.
var originSeed = maphash.MakeSeed()

// originOf returns Member.Origin for a worker in the given process. All workers of a process have the same origin, except
// in a test that simulates processes by giving each its own client of an in-process store.
func originOf(process uint64, c *Config) uint64 {
	origin := process + 1 // 0 is no origin
	if client := sessionKeyOf(c).store; client != nil && client.InProcess() && !c.Auto.PerProcess {
		origin ^= maphash.Comparable(originSeed, client)
	}
	return origin
}

// noteWorkers sets Finishers and Stragglers in last, the record that marks the run in t as finished. It does nothing
// unless the members are workers.
//
// Further workers may be on their way to the run: one for each place that was empty at the end, and one for each worker
// that has failed and is being restarted. The two kinds are mostly the same workers, so the larger number counts.
func (t *tally) noteWorkers(last *Record) {
	old := &t.record.value
	size := 0
	for _, rank := range t.departed {
		if m := &old.Members[rank]; m.Origin != 0 {
			last.Finishers = append(last.Finishers, m.Origin)
			size = max(size, m.WorldSize)
		}
	}
	if len(last.Finishers) > 0 {
		last.Stragglers = max(size-len(last.Closed), old.Losses+len(t.missing))
	}
}

// expectedBack returns the origins of the members of the abandoned run in v that may call Join again.
func (v *view) expectedBack() []uint64 {
	last := &v.record.value
	if last.Finished {
		return last.Finishers
	}

	// If some members have left, they have probably done so because the others crashed. If nobody has left, all may only
	// have been cut off.
	var origins []uint64
	for _, m := range last.Members {
		if len(v.left) == 0 || v.left[m.ID] != nil {
			origins = append(origins, m.Origin)
		}
	}
	return origins
}

// splitReturning divides workers into the members of the abandoned run in v that have called Join again, and the others.
// allBack reports whether no further member is expected.
func (v *view) splitReturning(workers []Member) (returning, others []Member, allBack bool) {
	origins := v.expectedBack()
	expected := map[uint64]int{} // a process can run several workers
	for _, origin := range origins {
		expected[origin]++
	}

	for _, m := range workers {
		if m.Origin != 0 && expected[m.Origin] > 0 {
			expected[m.Origin]--
			returning = append(returning, m)
		} else {
			others = append(others, m)
		}
	}
	return returning, others, len(returning) == len(origins)
}

// contenders returns those of v.workers that may take part in the next run, with the returning members first. All
// others are too late: they have been started for a run that has finished, and must not run the job again.
//
// After a finished run, another begins only if one of its members asks for it by calling Join again, or if the new
// workers are too many to be stragglers.
func (v *view) contenders(f *family) (fresh, waiting []Member) {
	fresh, waiting = v.workers()
	returning, others, allBack := v.splitReturning(fresh)
	fresh = slices.Concat(returning, others)

	switch last := &v.record.value; {
	case !last.Finished:
		return fresh, waiting
	case len(returning) > 0 && allBack && f.auto.suffices(fresh):
		// The run starts in any case, so the waiting workers may fill it up.
		return fresh, waiting
	case len(returning) > 0 || (len(fresh) > 0 && len(fresh) > last.maxStragglers(fresh[0].WorldSize)+f.spares):
		return fresh, nil
	default:
		return nil, nil
	}
}

// maxStragglers returns how many new workers with the given world size may belong to the finished run that r describes.
// Workers that fill every place are a new run, however many the old one has lost.
func (r *Record) maxStragglers(worldSize int) int {
	return min(max(r.Stragglers, len(r.Lost)), worldSize-1) // the record of an earlier release has only Lost
}

// isTooLate reports whether the run in v has finished, and the worker of f is no contender for the next.
func (v *view) isTooLate(f *family) bool {
	fresh, waiting := v.contenders(f)
	isSelf := func(m Member) bool { return m.ID == f.self.ID }
	return v.record.value.Finished && !slices.ContainsFunc(slices.Concat(fresh, waiting), isSelf)
}

// lineup returns the contenders that would form a run now. The first one sets the size of the run.
func (v *view) lineup(f *family) []Member {
	workers, waiting := v.contenders(f)
	for _, m := range waiting {
		// In a first generation, a worker that differs would make Join fail on all workers. One with another size was
		// started to enlarge a running group, and waits for Grow again. One with other settings is left over from the
		// previous version of the program, and is refused once the run has started.
		if len(workers) == 0 || v.canStartTogether(&workers[0], &m) {
			workers = append(workers, m)
		}
	}
	if len(workers) == 0 {
		return nil
	}
	return workers[:min(len(workers), workers[0].WorldSize)]
}

// canStartTogether reports whether two candidates have asked for the same size and the same settings.
func (v *view) canStartTogether(a, b *Member) bool {
	sameSettings := v.present[a.ID].value.terms.Settings == v.present[b.ID].value.terms.Settings
	return sameSettings && a.WorldSize == b.WorldSize
}

// suffices reports whether a run can start with the given workers.
func (c *AutoConfig) suffices(workers []Member) bool {
	if len(workers) == 0 {
		return false
	}
	return len(workers) >= workers[0].WorldSize || (c.StartSize > 0 && len(workers) >= c.StartSize)
}

// numberWorkers returns the first generation of a run of workers, or nil if that run cannot start yet. t must be
// abandoned.
//
// For example, the world size is 4, the start size 2 and the start delay 5 s. A arrives at 0 s, and B at 10 s:
//
//   - If nobody else comes, A and B start at 15 s. If C comes at 12 s, the three still start at 15 s.
//   - If C and D come at 12 s, the run is complete and starts at once.
//   - If C and D are instead left waiting from a run whose three members have left, the four start only at 15 s.
//     Should the third member return at 12 s, the run starts then, and D keeps waiting.
func (r *reviewer) numberWorkers(t *tally) []Member {
	workers := t.lineup(r.family)
	if len(workers) == 0 || r.awaitsMembers(t) {
		r.startAt = time.Time{}
		return nil
	}

	size := workers[0].WorldSize
	complete := len(workers) == size && !t.mayDisplaceMember(workers)

	// As in firstGeneration, workers that disagree on the size form a group in order to report that.
	mismatch := slices.ContainsFunc(workers, func(m Member) bool { return m.WorldSize != size })
	if !mismatch && !complete && !r.hasWaitedForMore(r.family.auto.suffices(workers)) {
		return nil
	}
	if !r.alarm.passed(r.family.earliestStart(t.view)) {
		return nil
	}

	sortByHost(workers)
	for rank := range workers {
		workers[rank] = workers[rank].withRank(rank)
	}
	return workers
}

// awaitsMembers reports whether a missing member of the abandoned run in t may still be running. Its group may only
// have lost the store, and a new run would evict it. A member counts as gone by the same evidence as in a review.
func (r *reviewer) awaitsMembers(t *tally) bool {
	if r.abandonedAt.IsZero() {
		r.abandonedAt = r.alarm.now
	}

	awaits := false
	for _, rank := range t.missing { // no early return, so that the pings run in parallel
		m := &t.record.value.Members[rank]
		if !r.family.reaches(m) || (r.family.auto.PerProcess && t.hasRequestFrom(m)) {
			continue
		}

		s := &suspicion{member: m, since: r.abandonedAt, missingSince: r.abandonedAt}
		s.exited = r.consult(m, s).result == refused
		if r.verdict(m, s, false, false) == "" {
			awaits = true
		}
	}
	return awaits
}

// hasRequestFrom reports whether the process of m asks to join. It has then given up its group, even if it has yet to
// close it.
func (v *view) hasRequestFrom(m *Member) bool {
	return slices.ContainsFunc(v.candidates(), func(p *presence) bool { return p.self.sharesProcess(m) })
}

// mayDisplaceMember reports whether a run of workers would fill the place of a member that may be about to return. Such a
// run starts only after the start delay.
//
// Suppose that the four members of a run close their group and call Join again, while a fifth worker is waiting.
// When the last member has left, the other three and the fifth worker would be enough. But the last member has
// the program's state, and asks to join a moment later.
func (v *view) mayDisplaceMember(workers []Member) bool {
	returning, others, allBack := v.splitReturning(workers)
	wasWaiting := func(m Member) bool { return v.present[m.ID].value.hasWaited() }
	isRelaunch := len(returning) == 0 && !slices.ContainsFunc(others, wasWaiting)
	return !allBack && len(others) > 0 && !isRelaunch
}

// hasWaitedForMore reports whether there have been enough workers for the whole start delay. enough says whether
// there are now. Further arrivals do not extend the delay, or a trickle of them could outlast the join timeout.
func (r *reviewer) hasWaitedForMore(enough bool) bool {
	if !enough {
		r.startAt = time.Time{}
		return false
	}

	if r.startAt.IsZero() {
		r.startAt = r.alarm.now.Add(r.family.auto.StartDelay)
	}
	return r.alarm.passed(r.startAt)
}

// isAboutToStart reports whether the applicant is a worker whose run has enough workers, or has just started.
func (a *applicant) isAboutToStart(ctx context.Context) bool {
	if !a.m.self.isWorker() {
		return false
	}

	ctx, cancel := a.sys.withTimeout(ctx, diagnosisTimeout)
	defer cancel()
	v, err := a.read(ctx, a.lineage)
	if err != nil {
		return false
	}
	return v.hasMember(a.m.self.ID) || a.family.auto.suffices(v.lineup(a.family))
}

// adoptRank gives a worker the launch rank that it has in gen, its first generation. Its slot stays
// launcher.AutoRank, just as a spare keeps the slot that it has requested.
func (n *Node) adoptRank(gen *Generation) {
	if !n.m.self.isWorker() {
		return
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.m.self.LaunchRank = gen.Members[gen.Self].LaunchRank
	n.family.self.LaunchRank = n.m.self.LaunchRank
}

// hasPredecessor reports whether r has a member that must be gone before the group can admit the applicant. That is
// the member with its launch rank or, for a worker, one that its own process has closed. Such a worker has called
// Join again, and stays fresh in case the other members do the same; see mayDisplaceMember.
func (a *applicant) hasPredecessor(r *Record) bool {
	self := &a.m.self
	if !self.isWorker() {
		return hasLaunchRank(r.Members, self.LaunchRank)
	}

	isClosed := func(m Member) bool { return self.sharesProcess(&m) && a.process.family(m.ID) == nil }
	return slices.ContainsFunc(r.Members, isClosed)
}
