package faults

import (
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A round is a set of overlapping faults, followed by the recovery of the full group.
type round struct {
	*recoveryJob
	spared  *testhosts.Host   // its ranks stay healthy, so that the job can survive
	targets []*testhosts.Host // the other hosts, in random order

	members []*process // at the start of the round
	joiners []*process // beyond the job's size
	undos   []func()   // see afterRecovery

	// pathEnds holds the healthy members on each of two hosts between which the path is broken.
	pathEnds [2][]*process

	// disturbed limits a round to one network fault or harmless delay, since several could add up to a
	// peer timeout.
	disturbed bool
	closed    bool // no more faults may be added
}

// runRound injects up to limit faults, waits for recovery and returns their names.
func runRound(j *recoveryJob, limit int) []string {
	r := &round{recoveryJob: j, members: j.members()}
	r.spared = pick(j.random, r.members).Host
	r.targets = slices.DeleteFunc(shuffled(j.random, j.hosts), func(h *testhosts.Host) bool { return h == r.spared })
	injected := r.injectFaults(limit)

	// A joiner that is still in Join leaves as soon as it has been admitted.
	for _, p := range r.joiners {
		p.Leave()
	}

	// The survivors must continue while the lasting faults are still in effect.
	r.awaitSurvivors()
	for _, undo := range r.undos {
		undo()
	}

	r.awaitJoinersExit()
	r.restore()
	r.checkBrokenPath()
	return injected
}

// injectFaults injects up to limit random faults and returns their names.
func (r *round) injectFaults(limit int) []string {
	var injected []string

	// Opening faults get only one chance per round, so they have twice the weight.
	candidates := slices.Concat(recoveryFaults, openingFaults, openingFaults)
	for len(injected) < limit && !r.closed && !r.failed() {
		f := pick(r.random, candidates)
		start := time.Now()
		if applied := f.inject(r); !applied {
			continue
		}
		r.log.Printf("FAULT: %s, begun %v ago", f.name, time.Since(start))
		injected = append(injected, f.name)

		candidates = recoveryFaults
		r.sleep(r.upToAnyScale(time.Second, 8))
	}
	return injected
}

// upToAnyScale returns a random duration below limit, or below its half, quarter and so on, for the given
// number of equally likely scales. This hits both the short and the long phases of a recovery.
func (r *round) upToAnyScale(limit time.Duration, scales int) time.Duration {
	halvings := r.random.IntN(scales)
	return r.upTo(limit >> halvings)
}

// awaitJoinersExit waits for the joiners to exit. The healthy ones must have been admitted and have left.
func (r *round) awaitJoinersExit() {
	for _, p := range r.joiners {
		r.await(p.Name+" to exit", func() bool { return p.exited })
		if r.failed() {
			return
		}
		if p.fate == healthy && p.last.Kind != harness.Done { // p.last is final, so it needs no lock
			r.fail(fmt.Errorf("%w: joining %s: %s", errLostRank, p.Name, p.last.Text))
		}
	}
}

// checkBrokenPath checks that a broken path has cost at most one of its ends. It ignores the ranks that a
// later fault has hit.
func (r *round) checkBrokenPath() {
	var lost []string
	for _, end := range r.pathEnds {
		i := slices.IndexFunc(end, func(p *process) bool { return !slices.Contains(r.ranks, p) })
		if i >= 0 {
			lost = append(lost, end[i].Name)
		}
	}
	if len(lost) == len(r.pathEnds) {
		r.fail(fmt.Errorf("%w: one broken path has cost both %s and %s", errLostRank, lost[0], lost[1]))
	}
}

// afterRecovery schedules the end of a fault for when the survivors have recovered from it.
func (r *round) afterRecovery(undo func()) {
	r.undos = append(r.undos, undo)
}

// mark tells the oracle what a fault may do to p. An earlier fault may have assigned a worse fate.
func (r *round) mark(p *process, f fate) {
	p.fate = max(p.fate, f)
	r.log.Print("target: ", p.Name)
	for i, end := range r.pathEnds {
		r.pathEnds[i] = slices.DeleteFunc(end, func(other *process) bool { return other == p })
	}
}

// impair marks the processes on hosts as victims of a network fault, which lasts until the survivors have
// recovered. Those that were not members need not be evicted.
func (r *round) impair(hosts []*testhosts.Host, f fate) {
	for _, p := range r.ranks {
		switch {
		case !slices.Contains(hosts, p.Host):
			continue
		case slices.Contains(r.members, p):
			r.mark(p, f)
		default:
			r.mark(p, suspect)
		}
	}
	r.afterRecovery(func() { r.check(r.net.Heal()) })
}

// healthyMembers returns the members that no fault has hit, on the hosts that satisfy keep.
func (r *round) healthyMembers(keep func(*testhosts.Host) bool) []*process {
	return slices.DeleteFunc(slices.Clone(r.members), func(p *process) bool { return p.fate != healthy || !keep(p.Host) })
}

// victims returns the members that a fault may still remove, in random order. At the start of a round there
// are at least two.
func (r *round) victims() []*process {
	return shuffled(r.random, r.healthyMembers(func(h *testhosts.Host) bool { return h != r.spared }))
}

// addJoiner starts an additional rank on the spared host, and waits until it is about to call Join. It
// returns nil if the rank cannot be started, which fails the job.
func (r *round) addJoiner(f fate, override harness.Override) *process {
	rank := len(r.ranks) + len(r.joiners)
	override.Env = append(override.Env, sparesVariable(0)) // or it would be a spare, as the last rank of its world
	started, err := r.job.StartExtra(rank, r.spared, override)
	if err != nil {
		r.fail(err)
		return nil
	}

	p := r.track(started)
	p.fate = f
	r.joiners = append(r.joiners, p)
	r.await(p.Name+" to start", func() bool { return p.last.Kind != "" })
	return p
}
