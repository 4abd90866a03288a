package policy

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// backfiller models Slurm's two scheduling loops. The main loop starts jobs in priority order until
// one does not fit. The backfill loop reserves whole nodes for each job that cannot start, at the
// earliest time that the time limits guarantee, and starts later jobs that delay no reservation.
// Neither knows a job's true duration. See https://slurm.schedmd.com/sched_config.html.
type backfiller struct {
	interval     sim.Time // minimum time between backfill passes
	depth        int      // queued jobs that a backfill pass considers; 0 disables backfill
	window       sim.Time // how far ahead a reservation may start
	defaultLimit sim.Time // assumed for jobs without a time limit
	nextPass     sim.Time // earliest time of the next backfill pass

	// State of the current pass.
	policy   *Policy
	view     *sim.View
	pool     *sim.Pool // GPUs that are free now
	started  []sim.Decision
	releases []release    // sorted by time
	reserved [][]interval // by node
}

// release is the time at which a running job returns its GPUs or, without GPUs, a reservation ends.
// These are the only times at which a job that does not fit now can begin to fit.
type release struct {
	at   sim.Time
	gpus []sim.GPU
}

// interval is the time span [from, to).
type interval struct{ from, to sim.Time }

func (a interval) overlaps(b interval) bool {
	return a.from < b.to && b.from < a.to
}

// horizon bounds planned times so that their sums cannot overflow.
const horizon = sim.Never / 4

// run runs the main loop and, if it is due, the backfill loop.
func (b *backfiller) run(p *Policy, v *sim.View, claims []Claim) []sim.Decision {
	b.begin(p, v)

	queue := filter(claims, func(c Claim) bool { return c.Waiting() })
	for len(queue) > 0 {
		if started := b.start(queue[0]); !started {
			break
		}
		queue = queue[1:]
	}

	if len(queue) > 0 && b.depth != 0 {
		if v.Now() < b.nextPass {
			p.retryBy(b.nextPass)
		} else {
			b.nextPass = v.Now() + b.interval
			b.backfill(queue[:min(len(queue), b.depth)])
		}
	}

	b.explain(queue)
	return b.started
}

// begin resets the state of the pass. Reservations do not carry over; each pass plans anew.
func (b *backfiller) begin(p *Policy, v *sim.View) {
	b.policy = p
	b.view = v
	b.pool = v.Free()
	b.started = nil
	b.releases = b.releases[:0]
	b.reserved = make([][]interval, len(v.Cluster().Nodes))
}

// explain gives the reason why a job that the main loop left in the queue is still waiting.
func (b *backfiller) explain(queue []Claim) {
	for i, c := range queue {
		if !b.view.Explaining(c.JobState) || hasDecision(b.started, c.JobState) {
			continue
		}
		if i == 0 {
			b.view.Explain(c.JobState, shortage(b.pool, c))
			continue
		}
		reason := fmt.Sprintf("queued behind job %s, which has a higher priority, and not backfilled", queue[0].Label())
		b.view.Explain(c.JobState, reason)
	}
}

// backfill starts the jobs in queue that delay no earlier one.
//
// Reservations are expensive, so they are made lazily. A reservation can only take nodes away from
// later jobs. If a job does not fit even without the outstanding reservations, they can wait.
func (b *backfiller) backfill(queue []Claim) {
	for _, j := range b.view.Running() {
		b.addRelease(b.view.Now()+b.timeLeft(j), j.Alloc)
	}

	var unreserved []Claim // earlier jobs that have neither started nor been given a reservation
	for _, c := range queue {
		for len(unreserved) > 0 && b.fitsNow(c) {
			b.reserve(unreserved[0])
			unreserved = unreserved[1:]
		}

		started := false
		if len(unreserved) == 0 {
			started = b.start(c)
		}
		if !started {
			unreserved = append(unreserved, c)
		}
	}
}

// fitsNow reports whether c could start now, given the reservations made so far.
func (b *backfiller) fitsNow(c Claim) bool {
	return b.selectNodes(b.pool, c, b.view.Now()) != nil
}

// timeLeft returns how much longer j may run. A job that has outlived defaultLimit is expected to
// end in a second.
func (b *backfiller) timeLeft(j *sim.JobState) sim.Time {
	left := b.defaultLimit - j.RunTime()
	if j.Limit > 0 {
		left = j.Deadline() - b.view.Now()
	}
	return min(max(left, time.Second), horizon)
}

// plannedRun returns the time for which c may hold its GPUs if it starts at the given time.
func (b *backfiller) plannedRun(c Claim, start sim.Time) interval {
	return interval{from: start, to: start + b.timeLeft(c.JobState)}
}

func (b *backfiller) addRelease(at sim.Time, gpus []sim.GPU) {
	i, _ := slices.BinarySearchFunc(b.releases, at, func(r release, at sim.Time) int { return cmp.Compare(r.at, at) })
	b.releases = slices.Insert(b.releases, i, release{at, gpus})
}

// start starts c on nodes that are not reserved before its time limit, and reports whether it did.
func (b *backfiller) start(c Claim) bool {
	selected := b.selectNodes(b.pool, c, b.view.Now())
	if selected == nil {
		return false
	}

	// The policy's placement makes the final choice, from a pool without the reserved nodes. If
	// the job has a node count, the pool holds nothing but the selected GPUs.
	run := b.plannedRun(c, b.view.Now())
	hasNodeCount := b.ranksPerNode(c) > 0
	allowed := b.pool.Clone().For(nil)
	for n := range b.reserved {
		if hasNodeCount || b.isReserved(n, run) {
			excluded := allowed.OnNode(n) - selected[n]
			allowed.Pick(nil, n, excluded)
		}
	}

	d, result := b.policy.place(b.view, allowed, c)
	if result == placeDeferred && hasNodeCount {
		// Waiting cannot change the node count, so use a placement that never waits.
		immediate := &Policy{Placement: FirstFree, Launch: b.policy.Launch}
		d, result = immediate.place(b.view, allowed, c)
	}
	if result != placeOK {
		return false
	}

	b.pool.For(c.Job).Take(d.Alloc)
	b.addRelease(run.to, d.Alloc)
	b.started = append(b.started, d)
	return true
}

// reserve reserves nodes for c at the earliest possible time within the window. It replays the
// releases on a copy of the pool until c fits.
func (b *backfiller) reserve(c Claim) {
	future := b.pool.Clone()
	for i, r := range b.releases {
		if r.at-b.view.Now() > min(b.window, horizon) {
			return
		}

		future.Release(r.gpus)
		moreAtSameTime := i+1 < len(b.releases) && b.releases[i+1].at == r.at
		if moreAtSameTime {
			continue
		}
		selected := b.selectNodes(future, c, r.at)
		if selected == nil {
			continue
		}

		run := b.plannedRun(c, r.at)
		for n := range selected {
			b.reserved[n] = append(b.reserved[n], run)
		}
		b.addRelease(run.to, nil)
		return
	}
}

// isReserved reports whether a node is reserved at any time during run.
func (b *backfiller) isReserved(node int, run interval) bool {
	return slices.ContainsFunc(b.reserved[node], run.overlaps)
}

// ranksPerNode returns the number of GPUs that c needs on each of its nodes. It returns 0 if the job
// has no node count or the cluster's nodes are too few or too small for it.
func (b *backfiller) ranksPerNode(c Claim) int {
	if c.Nodes == 0 {
		return 0
	}

	ranks := (c.GPUs + c.Nodes - 1) / c.Nodes
	nodes := b.view.Cluster().Nodes
	largeEnough := 0
	for n := range nodes {
		if nodes[n].MaxRanks(c.Job) >= ranks {
			largeEnough++
		}
		if largeEnough == c.Nodes {
			return ranks
		}
	}
	return 0
}

// selectNodes returns the number of GPUs by node that c would take from pool if it started at the
// given time, or nil if it does not fit. It prefers few nodes, and then those with few free GPUs.
func (b *backfiller) selectNodes(pool *sim.Pool, c Claim, at sim.Time) map[int]int {
	pool.For(c.Job)
	if pool.Total() < c.GPUs {
		return nil
	}

	// A node qualifies if it has minFree GPUs, and contributes at most maxTaken.
	minFree, maxTaken := 1, c.GPUs
	if ranks := b.ranksPerNode(c); ranks > 0 {
		minFree, maxTaken = ranks, ranks
	}
	contribution := func(nc sim.NodeCount) int { return min(nc.GPUs, maxTaken) }

	run := b.plannedRun(c, at)
	var candidates []sim.NodeCount
	total := 0
	for n := range b.reserved {
		if b.isReserved(n, run) {
			continue
		}
		free := sim.NodeCount{Node: n, GPUs: pool.OnNode(n)}
		if free.GPUs >= minFree {
			candidates = append(candidates, free)
			total += contribution(free)
		}
	}
	if total < c.GPUs {
		return nil
	}

	slices.SortStableFunc(candidates, func(x, y sim.NodeCount) int {
		return cmp.Or(
			descending.compare(contribution(x), contribution(y)),
			ascending.compare(x.GPUs, y.GPUs),
		)
	})
	selected := map[int]int{}
	missing := c.GPUs
	for _, nc := range candidates {
		if missing == 0 {
			break
		}
		selected[nc.Node] = min(contribution(nc), missing)
		missing -= selected[nc.Node]
	}
	return selected
}
