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

	restarted []*process // replacements that may not be members yet
	joiners   []*process // beyond the job's size
	undos     []func()   // see afterRecovery

	// disturbed limits a round to one network fault or harmless delay, since several could add up to a
	// peer timeout.
	disturbed bool
	closed    bool // no more faults may be added
}

// runRound injects up to limit faults, waits for recovery and returns their names.
func runRound(j *recoveryJob, limit int) []string {
	hosts := shuffled(j.random, j.hosts)
	r := &round{recoveryJob: j, spared: hosts[0], targets: hosts[1:]}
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

// afterRecovery schedules the end of a fault for when the survivors have recovered from it.
func (r *round) afterRecovery(undo func()) {
	r.undos = append(r.undos, undo)
}

// mark tells the oracle what a fault may do to p. An earlier fault may have assigned a worse fate.
func (r *round) mark(p *process, f fate) {
	p.fate = max(p.fate, f)
	r.log.Print("target: ", p.Name)
}

// impair marks the ranks on hosts as victims of a network fault, which lasts until the survivors have
// recovered.
func (r *round) impair(hosts []*testhosts.Host, f fate) {
	for _, p := range r.ranks {
		if slices.Contains(hosts, p.Host) {
			r.mark(p, f)
		}
	}
	r.afterRecovery(func() { r.check(r.net.Heal()) })
}

// victims returns the ranks that a fault may still remove, in random order. At the start of a round there
// are at least three, because every host has a rank.
func (r *round) victims() []*process {
	eligible := r.ranksWhere(func(p *process) bool {
		return p.fate == healthy && p.Host != r.spared && !slices.Contains(r.restarted, p)
	})
	return shuffled(r.random, eligible)
}

// addJoiner starts an additional rank on the spared host, and waits until it is about to call Join. It
// returns nil if the rank cannot be started, which fails the job.
func (r *round) addJoiner(f fate, override harness.Override) *process {
	// An unused launch rank that the round-robin order would put on the spared host. Each joiner takes
	// it from a later cycle over the hosts, all of which are beyond the job's own ranks.
	cycle := len(r.ranks) + len(r.joiners)
	rank := cycle*len(r.hosts) + slices.Index(r.hosts, r.spared)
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
