// Package policy has the schedulers of the literature, each as a composition of seven small pieces. [Table] lists them; a new one is a row,
// or a row with one piece exchanged. What two schedulers share stands once.
package policy

import (
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

// Policy is a scheduler that is made of pieces. Each has a name, for lists of policies, and a function. Those that remember something
// belong to one simulation.
type Policy struct {
	Admission   Admission
	Order       Order
	Placement   Placement
	Launch      Launch
	Preemption  Preemption
	Termination Termination
	Trigger     Trigger

	pending []*sim.JobState // that have arrived, and are not admitted
	jobs    []*sim.JobState // that are, in the order of the last call
	demand  int             // GPUs that these want
	retryAt sim.Time        // when a job that would rather wait will have waited enough
}

// Admission says which of the jobs that have arrived the scheduler considers.
type Admission struct {
	Name string
	// Admits says that the next one comes in, while those inside want demand GPUs.
	Admits func(v *sim.View, next *sim.JobState, demand int) bool
}

// Order says who comes first, and with how many GPUs.
type Order struct {
	Name string
	// Sort orders jobs in place: they are in the order of the last call, with new ones behind, as they were submitted. It may return
	// claims for other numbers of GPUs than the jobs ask for; nil: for these.
	Sort func(v *sim.View, jobs []*sim.JobState) []Claim
}

// Claim is a job that wants GPUs.
type Claim struct {
	*sim.JobState
	GPUs int
	Type string // of GPU; "": any
}

// Placement finds free GPUs for a claim, by rank, and takes them from the room. It returns nil if they are not there, and none at all if the
// job would rather wait.
type Placement struct {
	Name string
	Find func(v *sim.View, pool *sim.Pool, c Claim) []sim.GPU
	// Interleaves says that ranks that follow one another go to different nodes.
	Interleaves bool
}

// Launch says what happens when jobs start.
type Launch struct {
	Name string
	// Strict: nobody starts before one who comes first and does not fit.
	Strict bool
	// Restart is how long a job holds GPUs before it goes on, after it was stopped or moved, and Start before it begins.
	Start, Restart sim.Time
	// Exit is how long a job is still there that has to stop, and Share how fast it goes beside talking to the scheduler; nil: no time, and 1.
	Exit  func(a *sim.JobState) time.Duration
	Speed func(v *sim.View, a *sim.JobState) float64
}

// delayedLaunch is for jobs that need so long before they go on, and also before they begin.
func delayedLaunch(delay sim.Time) Launch {
	return Launch{Name: "after " + delay.String(), Start: delay, Restart: delay}
}

// delay is how long a job needs that gets GPUs now.
func (l *Launch) delay(a *sim.JobState) sim.Time {
	if a.Started >= 0 {
		return l.Restart
	}
	return l.Start
}

// Preemption says whose GPUs a job may have. Run decides about claims in their order.
type Preemption struct {
	Name string
	Run  func(p *Policy, v *sim.View, claims []Claim) []sim.Decision
}

// Termination says when a job ends: after which part of its work, up to 1.
type Termination struct {
	Name     string
	Fraction func(j *sim.Job) float64
}

// Trigger says when the scheduler looks.
type Trigger struct {
	Name string
	// Due says that it looks. If it does not, next is when it will if nothing happens before.
	Due func(v *sim.View) (now bool, next sim.Time)
	// Next is when it looks again after it has, if nothing happens before. runs says who has GPUs from now on.
	Next func(v *sim.View, runs func(*sim.JobState) bool) sim.Time
}

// Schedule implements [sim.Scheduler].
func (p *Policy) Schedule(v *sim.View) ([]sim.Decision, sim.Time) {
	if now, next := p.Trigger.Due(v); !now {
		return nil, next
	}
	p.admit(v)
	claims := p.Order.Sort(v, p.jobs)
	if claims == nil {
		claims = make([]Claim, len(p.jobs))
		for i, a := range p.jobs {
			claims[i] = Claim{JobState: a, GPUs: a.GPUs}
		}
	}
	p.retryAt = sim.Never
	decisions := p.Preemption.Run(p, v, claims)
	return decisions, min(p.retryAt, p.Trigger.Next(v, func(a *sim.JobState) bool {
		for i := range decisions {
			if decisions[i].Job == a {
				return decisions[i].Alloc != nil
			}
		}
		return !a.Waiting()
	}))
}

// StopFraction implements [sim.Terminator].
func (p *Policy) StopFraction(j *sim.Job) float64 { return p.Termination.Fraction(j) }

// admit forgets jobs that have ended, and lets others in.
func (p *Policy) admit(v *sim.View) {
	p.jobs = slices.DeleteFunc(p.jobs, func(a *sim.JobState) bool {
		if a.Ended {
			p.demand -= a.GPUs
		}
		return a.Ended
	})
	p.pending = append(p.pending, v.Arrived()...)
	n := 0
	for n < len(p.pending) && p.Admission.Admits(v, p.pending[n], p.demand) {
		p.demand += p.pending[n].GPUs
		n++
	}
	for _, a := range p.pending[n:] {
		v.Explain(a, "the admission holds it back: those inside want enough GPUs")
	}
	p.jobs = append(p.jobs, p.pending[:n]...)
	p.pending = slices.Delete(p.pending, 0, n)
}

// placeResult says what became of a claim.
type placeResult uint8

const (
	placeOK placeResult = iota
	placeNoCapacity
	placeDeferred // it could start, and would rather wait for a better place
)

// place finds GPUs for a claim and starts it there, or moves it.
func (p *Policy) place(v *sim.View, pool *sim.Pool, c Claim) (sim.Decision, placeResult) {
	if pool.Total() < c.GPUs {
		return sim.Decision{}, placeNoCapacity
	}
	alloc := p.Placement.Find(v, pool, c)
	switch {
	case alloc == nil:
		return sim.Decision{}, placeNoCapacity
	case len(alloc) == 0:
		return sim.Decision{}, placeDeferred
	}
	d := sim.Decision{Job: c.JobState, Alloc: alloc, Delay: p.Launch.delay(c.JobState)}
	if p.Launch.Speed != nil {
		d.Speed = p.Launch.Speed(v, c.JobState)
	}
	if p.Launch.Exit != nil {
		d.Delay += p.exitDelay(v, alloc)
	}
	return d, placeOK
}

// exitDelay is how long the last job needs to leave that still runs on some of these GPUs.
func (p *Policy) exitDelay(v *sim.View, alloc []sim.GPU) (longest time.Duration) {
	for _, a := range v.Running() {
		if slices.ContainsFunc(a.Alloc, func(g sim.GPU) bool { return slices.Contains(alloc, g) }) {
			longest = max(longest, p.Launch.Exit(a))
		}
	}
	return longest
}
