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

	maxSwitchWait sim.Time         // limits [sim.Job.SwitchWait]
	firstTested   jobMap[sim.Time] // when the wait for switches began

	// State of the current pass.
	policy    *Policy
	view      *sim.View
	pool      *sim.Pool // GPUs that are free now
	started   []sim.Decision
	queue     []Claim                // the first jobs that the main loop has not started
	settled   int                    // the jobs of queue before this index have started or been given a reservation
	exhausted bool                   // the backfill loop cannot affect any parked job
	releases  []release              // sorted by time
	reserved  [][]interval           // by node
	deferred  map[*sim.JobState]bool // jobs that fit, but whose placement waits for better nodes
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

	claims = filter(claims, func(c Claim) bool { return c.Waiting() })
	backfills := b.depth != 0 && v.Now() >= b.nextPass

	// The main loop ends at the first job that it cannot start, and the backfill loop continues from there.
	// It can skip the parked jobs only if no listed job is queued, because they count toward its depth.
	needsMore := func(Claim) bool {
		if len(b.queue) == 0 {
			return true
		}
		return backfills && len(b.queue) < b.depth && (len(claims) > 0 || !b.exhausted)
	}

	for c := range p.inOrder(claims, needsMore) {
		c.perNode = v.Cluster().RanksPerNode(c.Job)
		if inMainLoop := len(b.queue) == 0; inMainLoop && b.start(c) {
			continue
		}
		b.queue = append(b.queue, c)
		if backfills && len(b.queue) <= b.depth {
			b.backfill(c)
		}
	}

	if len(b.queue) > 0 && b.depth != 0 {
		if backfills {
			b.nextPass = v.Now() + b.interval
		} else {
			p.retryBy(b.nextPass)
		}
	}

	b.explain(b.queue)
	return b.started
}

// begin resets the state of the pass. Reservations do not carry over; each pass plans anew.
func (b *backfiller) begin(p *Policy, v *sim.View) {
	b.policy = p
	b.view = v
	b.pool = v.Free()
	b.started = nil
	b.queue = b.queue[:0]
	b.settled = 0
	b.exhausted = false
	b.deferred = map[*sim.JobState]bool{}
	b.releases = b.releases[:0]

	if b.reserved == nil {
		b.reserved = make([][]interval, len(v.Cluster().Nodes))
	}
	for n := range b.reserved {
		b.reserved[n] = b.reserved[n][:0]
	}
}

// explain gives the reason why a job that the main loop left in the queue is still waiting.
func (b *backfiller) explain(queue []Claim) {
	for i, c := range queue {
		if !b.view.Explaining(c.JobState) || hasDecision(b.started, c.JobState) {
			continue
		}

		switch {
		case b.deferred[c.JobState]: // the placement has given the reason
		case i > 0:
			reason := fmt.Sprintf("queued behind job %s, which has a higher priority, and not backfilled", queue[0].Label())
			b.view.Explain(c.JobState, reason)
		case b.waitsForSwitches(c):
			b.view.Explain(c.JobState, fmt.Sprintf("needs %d GPUs under at most %d leaf switches", c.GPUs, c.Switches))
		default:
			b.view.Explain(c.JobState, shortage(b.pool, c))
		}
	}
}

// backfill starts c, which is the last job of b.queue, if that delays no earlier one.
//
// Reservations are expensive, so they are made lazily. A reservation can only take nodes away from
// later jobs. If a job does not fit even without the outstanding reservations, they can wait.
func (b *backfiller) backfill(c Claim) {
	last := len(b.queue) - 1
	if last == 0 {
		for _, j := range b.view.Running() {
			b.addRelease(b.view.Now()+b.timeLeft(j), j.Alloc)
		}
	}

	settledBefore := b.settled
	for b.settled < last && b.fitsNow(c) {
		b.reserve(b.queue[b.settled])
		b.settled++
	}

	// If reservations are still outstanding, the loop has ended because c does not fit.
	if b.settled == last && b.start(c) {
		b.settled++
	}

	if last == 0 || b.settled != settledBefore {
		b.exhausted = !b.canAffectParked()
	}
}

// canAffectParked reports whether the backfill loop may still start a parked job, or begin its wait for
// switches.
func (b *backfiller) canAffectParked() bool {
	defaultRun := interval{from: b.view.Now(), to: b.view.Now() + min(b.defaultLimit, horizon)}
	b.pool.For(nil)
	unreserved := 0 // GPUs for a job with the default limit
	for n := range b.reserved {
		if !b.isReserved(n, defaultRun) {
			unreserved += b.pool.OnNode(n)
		}
	}

	return slices.ContainsFunc(b.policy.backlog.classes, func(class *jobClass) bool {
		switch {
		case class.limitsSwitches:
			return true
		case class.hasDefaultLimit && class.gpus > unreserved:
			return false
		}
		return hasUsable(b.pool.For(class.jobs.All()[0].Job), class.gpus)
	})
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
	if !b.fitsNow(c) {
		return false
	}

	run := b.plannedRun(c, b.view.Now())
	allowed := b.allowedGPUs(c, run)
	d, result := b.policy.place(b.view, allowed, c)
	if result != placeOK {
		b.deferred[c.JobState] = result == placeDeferred
		return false
	}

	if c.perNode > 0 {
		allowed.Release(d.Alloc) // fillNodes picks again from the same nodes
		d.Alloc = b.fillNodes(allowed, c, d.Alloc)
	}
	if b.waitsForSwitches(c) && racksSpanned(b.view, d.Alloc) > c.Switches {
		return false // only a placement that ignores the tree gets here
	}

	b.pool.For(c.Job).Take(d.Alloc) // so far, the GPUs have left only the copy
	b.addRelease(run.to, d.Alloc)
	b.started = append(b.started, d)
	return true
}

// allowedGPUs returns the pool from which the policy's placement chooses for c. It lacks the nodes that
// are reserved during run. For a job with a node count, it also lacks the nodes that are too full.
func (b *backfiller) allowedGPUs(c Claim, run interval) *sim.Pool {
	b.pool.For(c.Job) // b.pool counts the GPUs that c can use, and allowed counts all
	allowed := b.pool.Clone().For(nil)
	leaveOnNode := func(node, gpus int) { allowed.Pick(nil, node, allowed.OnNode(node)-gpus) }
	asksForSeveralNodes := c.perNode > 0 && c.perNode < c.GPUs

	for n := range b.reserved {
		share := c.share(b.pool.OnNode(n))
		switch {
		case share == 0 || b.isReserved(n, run):
			leaveOnNode(n, 0)
		case asksForSeveralNodes:
			// With more on offer, the placement would use too few nodes. A job on one node cannot, and
			// needs to see the free GPUs to find the best fit.
			leaveOnNode(n, share)
		}
	}
	return allowed
}

// fillNodes gives c its share of each node of alloc until it has enough GPUs. This keeps the node count
// under a placement that scatters jobs.
func (b *backfiller) fillNodes(pool *sim.Pool, c Claim, alloc []sim.GPU) []sim.GPU {
	chosen := b.view.Cluster().CountByNode(alloc)
	if needed := (c.GPUs + c.perNode - 1) / c.perNode; len(chosen) == needed {
		return alloc
	}

	var filled []sim.GPU
	for _, n := range nodesOf(chosen) {
		filled = pool.Pick(filled, n, min(c.perNode, c.GPUs-len(filled)))
	}
	return filled
}

// reserve reserves nodes for c at the earliest possible time within the window. It replays the
// releases on a copy of the pool until c fits. A job whose placement has declined the free nodes would
// only keep them idle, so it reserves like one that has asked for the fewest switches.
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
		if b.deferred[c.JobState] && !b.isCompact(c, selected) {
			continue
		}

		run := b.plannedRun(c, r.at)
		for _, n := range nodesOf(selected) {
			b.reserved[n] = append(b.reserved[n], run)
		}
		b.addRelease(run.to, nil)
		return
	}
}

// isCompact reports whether selected has as few nodes and racks as c would get on the idle cluster.
func (b *backfiller) isCompact(c Claim, selected []sim.NodeCount) bool {
	return len(selected) <= fewestNodes(b.view, c) && countRacks(b.view, nodesOf(selected)) <= fewestRacks(b.view, c)
}

// waitsForSwitches reports whether c still insists on its number of leaf switches, and if so schedules a
// pass for when that ends. As in Slurm, the wait begins when the job is first considered.
func (b *backfiller) waitsForSwitches(c Claim) bool {
	if c.Switches == 0 {
		return false
	}
	since, tested := b.firstTested.lookup(c.JobState)
	if !tested {
		since = b.view.Now()
		b.firstTested.put(c.JobState, since)
	}

	wait := min(cmp.Or(c.SwitchWait, b.maxSwitchWait), b.maxSwitchWait, horizon)
	until := since + wait
	if until <= b.view.Now() {
		return false
	}
	b.policy.retryBy(until)
	return true
}

// isReserved reports whether a node is reserved at any time during run.
func (b *backfiller) isReserved(node int, run interval) bool {
	return slices.ContainsFunc(b.reserved[node], run.overlaps)
}

// selectNodes returns the number of GPUs by node that Slurm would give c from pool if it started at the
// given time. It returns nil if c does not fit, or not under its number of leaf switches.
func (b *backfiller) selectNodes(pool *sim.Pool, c Claim, at sim.Time) []sim.NodeCount {
	limitsSwitches := b.waitsForSwitches(c) // first, because the wait begins even if c does not fit
	pool.For(c.Job)
	if pool.Total() < c.GPUs {
		return nil
	}

	run := b.plannedRun(c, at)
	var offers []offer
	total := 0
	for n := range b.reserved {
		free := pool.OnNode(n)
		if share := c.share(free); share > 0 && !b.isReserved(n, run) {
			offers = append(offers, offer{node: n, free: free, gpus: share})
			total += share
		}
	}
	if total < c.GPUs {
		return nil
	}

	selected := selectInTree(b.view.Cluster(), offers, c.GPUs)
	if limitsSwitches && countRacks(b.view, nodesOf(selected)) > c.Switches {
		return nil
	}
	return selected
}
