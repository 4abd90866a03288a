// Package policy implements published GPU cluster schedulers. Each follows its published description, even
// where a variant would do better.
//
// A [Policy] has seven interchangeable components. [Definitions] lists the built-in policies, [New]
// builds one by name, and [Setup.Customize] replaces individual components.
package policy

import (
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Policy is a [sim.Scheduler] composed of named components. A scheduling pass uses them in this
// order:
//
//  1. Trigger decides whether to run a pass now.
//  2. Admission adds submitted jobs to the admitted ones.
//  3. Order sorts the admitted jobs into claims for GPUs.
//  4. Preemption decides which claims to grant and which jobs to stop. It gets the GPUs for a claim
//     from Placement, and the overhead of starting the job from Launch.
//  5. Trigger sets the time of the next pass.
//
// Termination is not part of a pass; the simulation consults it through [sim.Terminator].
//
// In most built-in policies, a pass looks at only as many queued jobs as it can serve. If you replace the
// Order or the Preemption, or copy the Policy, every pass presents all admitted jobs to them, and takes time
// in proportion.
//
// Policies and some components are stateful and must not be shared between simulations. Unset
// components default to [AdmitAll], [FIFO], [BestFit], [NoPreemption], [Epochs] and [OnChange].
type Policy struct {
	Admission   Admission
	Order       Order
	Placement   Placement
	Launch      Launch
	Preemption  Preemption
	Termination Termination
	Trigger     Trigger

	pending []*sim.JobState // jobs awaiting admission
	held    *sim.JobState   // the job being explained, while it is in pending
	jobs    []*sim.JobState // admitted jobs that are not in the backlog, as sorted by the last pass
	backlog backlog
	claims  []Claim  // reused between passes
	demand  int      // GPUs requested by admitted jobs
	retryAt sim.Time // earliest time at which a component wants another pass; reset by each pass
}

// Admission controls when submitted jobs become eligible for scheduling.
type Admission struct {
	Name string
	// Admits reports whether to admit next, given the total GPU demand of admitted jobs.
	Admits func(v *sim.View, next *sim.JobState, demand int) bool
}

// Order prioritizes jobs and optionally resizes them.
type Order struct {
	Name string
	// Sort sorts jobs in place, highest priority first. On entry, jobs are in the previous order,
	// followed by newly admitted jobs. Sort may return claims in priority order; if it returns nil,
	// each job claims its requested size.
	Sort func(v *sim.View, jobs []*sim.JobState) []Claim
}

// Claim is a job's request for GPUs in one scheduling pass. Its GPUs field hides the job's requested
// size, from which it differs if the [Order] resizes jobs.
type Claim struct {
	*sim.JobState
	GPUs int
	Type string // required GPU type; empty means any

	perNode int // GPUs on each node, for a job with a node count; 0 means any
}

// share returns how many of a node's free GPUs c can take.
func (c *Claim) share(free int) int {
	switch {
	case c.perNode == 0:
		return min(free, c.GPUs)
	case free < c.perNode:
		return 0
	}
	return c.perNode
}

// accepts reports whether a node has the GPU type that c requires.
func (c *Claim) accepts(v *sim.View, node int) bool {
	return c.Type == "" || v.Cluster().Nodes[node].Type == c.Type
}

// satisfied reports whether the job is running with the size and GPU type that c requires.
func (c *Claim) satisfied(v *sim.View) bool {
	if c.Waiting() || len(c.Alloc) != c.GPUs {
		return false
	}
	return c.accepts(v, v.Cluster().NodeOf(c.Alloc[0]))
}

// usable returns the number of GPUs in pool that c can use. It selects c's job in the pool.
func (c *Claim) usable(v *sim.View, pool *sim.Pool) int {
	pool.For(c.Job)
	gpus := 0
	for n := range v.Cluster().Nodes {
		if c.accepts(v, n) {
			gpus += pool.OnNode(n)
		}
	}
	return gpus
}

// withoutGPUs returns the decision that preempts the job, or leaves it queued.
func (c *Claim) withoutGPUs() sim.Decision {
	return sim.Decision{Job: c.JobState}
}

// Placement selects the GPUs for a claim.
type Placement struct {
	Name string
	// Find removes GPUs from pool and returns them in rank order. It returns nil if the claim does
	// not fit, and an empty non-nil slice if the job should wait for a better placement.
	Find func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU
}

// waitForBetter returns the result with which [Placement.Find] declines the available GPUs.
func waitForBetter() []sim.GPU { return []sim.GPU{} }

// Launch controls backfilling and the overhead of starting and stopping jobs.
type Launch struct {
	Name string
	// Strict disables backfilling: a job that does not fit blocks all jobs behind it.
	Strict bool
	// Start is the overhead of a job's first start. Restart is the overhead of resuming it after a
	// preemption, failure or migration.
	Start, Restart sim.Time
	// Exit, if non-nil, returns the time a preempted job needs to vacate its GPUs.
	Exit func(j *sim.JobState) time.Duration
	// Speed, if non-nil, returns a job's relative speed after scheduling overhead.
	Speed func(v *sim.View, j *sim.JobState) float64
}

// delayedLaunch returns a Launch with the same overhead for starts and restarts.
func delayedLaunch(delay sim.Time) Launch {
	return Launch{Name: "after " + delay.String(), Start: delay, Restart: delay}
}

// delay returns the overhead of starting or resuming j.
func (l *Launch) delay(j *sim.JobState) sim.Time {
	if hasRun := j.Started >= 0; hasRun {
		return l.Restart
	}
	return l.Start
}

// decision returns the decision that runs j on alloc, with the overhead of starting it. It does not
// include the time that other jobs need to exit.
func (l *Launch) decision(v *sim.View, j *sim.JobState, alloc []sim.GPU) sim.Decision {
	d := sim.Decision{Job: j, Alloc: alloc, Delay: l.delay(j)}
	if l.Speed != nil {
		d.Speed = l.Speed(v, j)
	}
	return d
}

// Preemption decides which jobs run. Run converts claims, given in priority order, to decisions.
type Preemption struct {
	Name string
	Run  func(p *Policy, v *sim.View, claims []Claim) []sim.Decision
}

// Termination models early stopping. Fraction returns the fraction of a job's work, at most 1,
// after which the job completes.
type Termination struct {
	Name     string
	Fraction func(j *sim.Job) float64
	// Converged, if non-nil, reports whether to stop a real job, given [sim.JobState.ReportedLoss].
	Converged func(loss float64) bool
}

// Trigger determines when scheduling passes run.
type Trigger struct {
	Name string
	// Due reports whether to run a pass now. If not, next is the time to check again.
	Due func(v *sim.View) (now bool, next sim.Time)
	// Next is called after a pass and returns the next wakeup time. runs reports whether a job will
	// be running once the decisions are applied.
	Next func(v *sim.View, runs func(*sim.JobState) bool) sim.Time
}

// Schedule implements [sim.Scheduler].
func (p *Policy) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	p.setDefaults()
	if due, next := p.Trigger.Due(v); !due {
		return nil, next
	}

	if p.backlog.enabled() && !p.backlog.suits(p) {
		p.stopParking(v)
	}
	p.unparkUpdated(v)
	p.dropEnded()
	p.admit(v)
	claims := p.Order.Sort(v, p.jobs)
	p.jobs = p.backlog.park(v, p.jobs)
	if claims == nil {
		claims = p.claimRequestedSizes()
	}

	p.retryAt = sim.Never
	decisions := p.Preemption.Run(p, v, claims)
	p.unparkStarted(v, decisions)

	runs := func(j *sim.JobState) bool { return runsAfter(decisions, j) }
	next := p.Trigger.Next(v, runs)
	return decisions, min(p.retryAt, next)
}

// StopFraction implements [sim.Terminator].
func (p *Policy) StopFraction(j *sim.Job) float64 {
	p.setDefaults()
	return p.Termination.Fraction(j)
}

// Converged implements [sim.Terminator].
func (p *Policy) Converged(j *sim.JobState) bool {
	loss, reported := j.ReportedLoss()
	if !reported || p.Termination.Converged == nil {
		return false
	}
	return p.Termination.Converged(loss)
}

// base gives access to the Policy embedded in another scheduler.
func (p *Policy) base() *Policy { return p }

// setDefaults fills in the components that are unset.
func (p *Policy) setDefaults() {
	if p.Admission.Admits == nil {
		p.Admission = AdmitAll
	}
	if p.Order.Sort == nil {
		p.Order = FIFO
	}
	if p.Placement.Find == nil {
		p.Placement = BestFit
	}
	if p.Launch.Name == "" {
		p.Launch.Name = "backfill"
		if p.Launch.Strict {
			p.Launch.Name = "strict"
		}
	}
	if p.Preemption.Run == nil {
		p.Preemption = NoPreemption
	}
	if p.Termination.Fraction == nil {
		p.Termination = Epochs
	}

	// The two functions of a trigger default separately.
	if p.Trigger.Due == nil {
		p.Trigger.Due = OnChange.Due
		if p.Trigger.Name == "" {
			p.Trigger.Name = OnChange.Name
		}
	}
	if p.Trigger.Next == nil {
		p.Trigger.Next = OnChange.Next
	}
}

// dropEnded forgets the listed jobs that have ended.
func (p *Policy) dropEnded() {
	p.jobs = slices.DeleteFunc(p.jobs, func(j *sim.JobState) bool {
		if j.Ended {
			p.demand -= j.GPUs
		}
		return j.Ended
	})
}

// admit admits jobs in submission order. The first job that is refused holds back all later ones.
func (p *Policy) admit(v *sim.View) {
	p.enqueue(v, v.Arrived())

	for len(p.pending) > 0 {
		j := p.pending[0]
		if !j.Ended {
			if !p.Admission.Admits(v, j, p.demand) {
				break
			}
			p.accept(j)
		}
		p.pending = p.pending[1:]
	}

	if p.held != nil && !p.held.Ended {
		v.Explain(p.held, "held by admission control")
	}
}

// enqueue adds jobs to those that await admission.
func (p *Policy) enqueue(v *sim.View, jobs []*sim.JobState) {
	p.pending = append(p.pending, jobs...)
	if i := slices.IndexFunc(jobs, v.Explaining); i >= 0 {
		p.held = jobs[i]
	}
}

// accept adds j to the admitted jobs.
func (p *Policy) accept(j *sim.JobState) {
	p.jobs = append(p.jobs, j)
	p.backlog.admit(j)
	p.demand += j.GPUs
	if j == p.held {
		p.held = nil
	}
}

// retryBy requests another pass no later than the given time.
func (p *Policy) retryBy(at sim.Time) {
	p.retryAt = min(p.retryAt, at)
}

// placeResult is the outcome of a placement attempt.
type placeResult uint8

const (
	placeOK placeResult = iota
	placeNoCapacity
	placeDeferred // the job fits but is waiting for a better placement
)

// place allocates GPUs for c from pool and returns the decision that starts or migrates the job.
func (p *Policy) place(v *sim.View, pool *sim.Pool, c Claim) (sim.Decision, placeResult) {
	return p.placeIn(v, pool.For(c.Job), c)
}

// placeIn is like place but leaves the call to [sim.Pool.For], if any, to the caller.
func (p *Policy) placeIn(v *sim.View, pool *sim.Pool, c Claim) (sim.Decision, placeResult) {
	if !hasUsable(pool, c.GPUs) {
		return sim.Decision{}, placeNoCapacity
	}

	alloc := p.Placement.Find(v, pool, c)
	switch {
	case alloc == nil:
		return sim.Decision{}, placeNoCapacity
	case len(alloc) == 0:
		return sim.Decision{}, placeDeferred
	}

	d := p.Launch.decision(v, c.JobState, alloc)
	if p.Launch.Exit != nil {
		d.Delay += p.exitDelay(v, alloc)
	}
	return d, placeOK
}

// hasUsable reports whether the selected job of pool can use so many of its GPUs.
func hasUsable(pool *sim.Pool, gpus int) bool {
	// Total is an upper bound of Usable, which may have to visit every node.
	return gpus <= pool.Total() && gpus <= pool.Usable()
}

// exitDelay returns the longest exit time among the jobs still running on alloc. These are the jobs
// that the current pass preempts or moves.
func (p *Policy) exitDelay(v *sim.View, alloc []sim.GPU) time.Duration {
	inAlloc := func(g sim.GPU) bool { return slices.Contains(alloc, g) }
	var longest time.Duration
	for _, j := range v.Running() {
		if slices.ContainsFunc(j.Alloc, inAlloc) {
			longest = max(longest, p.Launch.Exit(j))
		}
	}
	return longest
}

// claimRequestedSizes returns a claim for the requested size of each listed job.
func (p *Policy) claimRequestedSizes() []Claim {
	if !p.backlog.enabled() {
		p.claims = nil // a user's component may have retained the slice
	}

	claims := slices.Grow(p.claims[:0], len(p.jobs))
	for _, j := range p.jobs {
		claims = append(claims, requestedSize(j))
	}
	p.claims = claims
	return claims
}

// requestedSize returns the claim for j's requested size.
func requestedSize(j *sim.JobState) Claim { return Claim{JobState: j, GPUs: j.GPUs} }

// runsAfter reports whether j will be running once the decisions are applied.
func runsAfter(decisions []sim.Decision, j *sim.JobState) bool {
	for i := range decisions {
		if decisions[i].Job == j {
			return decisions[i].Alloc != nil
		}
	}
	return !j.Waiting()
}

// hasDecision reports whether one of the decisions concerns j.
func hasDecision(decisions []sim.Decision, j *sim.JobState) bool {
	return slices.ContainsFunc(decisions, func(d sim.Decision) bool { return d.Job == j })
}

// filter returns a new slice with the elements for which keep returns true.
func filter[E any](all []E, keep func(E) bool) []E {
	kept := make([]E, 0, len(all))
	for _, e := range all {
		if keep(e) {
			kept = append(kept, e)
		}
	}
	return kept
}
