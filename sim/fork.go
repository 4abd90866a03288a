package sim

import (
	"context"
	"math/rand/v2"
)

// PredictJCT forks the simulation and returns the mean job completion time of the current jobs
// under s, assuming no further arrivals. Running jobs keep their current rate until they are
// reallocated; new allocations have no communication cost.
func (v *View) PredictJCT(ctx context.Context, s Scheduler) (Time, error) {
	from := v.s
	c := Config{Cluster: from.c.Cluster, Scheduler: s, Costs: &Constant{Cluster: from.c.Cluster}, Quantum: from.c.Quantum}
	f := &simulation{
		c:         &c,
		now:       from.now,
		free:      from.free.Clone(),
		online:    from.online.Clone(),
		jobs:      map[int]*JobState{},
		rand:      rand.New(rand.NewPCG(from.c.Seed, 1)),
		wake:      from.now + 1,
		result:    &Result{GPUs: from.result.GPUs},
		submitted: from.submitted,
	}
	f.view.s = f
	clone := func(jobs []*JobState) (copies []*JobState) {
		for _, a := range jobs {
			b := *a
			b.now = &f.now
			if b.progress != nil {
				b.useEstimate(a.Remaining(), c.Costs)
			}
			f.jobs[b.ID] = &b
			copies = append(copies, &b)
		}
		return copies
	}
	f.waiting, f.running = clone(from.waiting), clone(from.running)
	f.arrived = append(f.arrived, f.waiting...)
	for _, a := range f.running {
		f.arrived = insert(f.arrived, a)
		f.scheduleEvent(a)
	}
	err := f.run(ctx)
	return f.totalJCT / Time(max(1, len(f.result.Jobs))), err
}

// useEstimate replaces a's progress model with a fixed amount of remaining work.
func (a *JobState) useEstimate(work Time, costs CostModel) {
	j := *a.Job
	j.Duration = work
	a.Job, a.progress, a.done, a.target, a.rateSince = &j, nil, 0, work, max(a.rateSince, *a.now)
	if !a.Waiting() {
		a.baseRate = costs.Rate(a)
		a.rate = a.baseRate
	}
}
