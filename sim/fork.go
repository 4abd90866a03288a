package sim

import (
	"context"
	"math/rand/v2"
)

// Ahead is the mean time from submission to end that the present jobs would have if s scheduled them from now on and nobody else came. The
// network takes no time in it beyond what it takes from jobs that stay where they are.
func (v *View) Ahead(ctx context.Context, s Scheduler) (Time, error) {
	from := v.s
	c := Config{Cluster: from.c.Cluster, Scheduler: s, Costs: &Constant{Cluster: from.c.Cluster}, Quantum: from.c.Quantum}
	f := &simulation{c: &c, now: from.now, room: from.room.Clone(), there: from.there.Clone(), jobs: map[int]*Active{},
		rand: rand.New(rand.NewPCG(from.c.Seed, 1)), wake: from.now + 1, result: &Result{GPUs: from.result.GPUs}, count: from.count}
	f.view.s = f
	copied := func(jobs []*Active) (copies []*Active) {
		for _, a := range jobs {
			b := *a
			b.now = &f.now
			if b.course != nil {
				b.expect(a.Remaining(), c.Costs)
			}
			f.jobs[b.ID] = &b
			copies = append(copies, &b)
		}
		return copies
	}
	f.waiting, f.running = copied(from.waiting), copied(from.running)
	f.arrived = append(f.arrived, f.waiting...)
	for _, a := range f.running {
		f.arrived = insert(f.arrived, a)
		f.plan(a)
	}
	err := f.run(ctx)
	return f.turnaround / Time(max(1, len(f.result.Jobs))), err
}

// expect has a go on with so much work, at the pace of costs, in place of its course.
func (a *Active) expect(work Time, costs Costs) {
	j := *a.Job
	j.Work = work
	a.Job, a.course, a.done, a.until, a.from = &j, nil, 0, work, max(a.from, *a.now)
	if !a.Waits() {
		a.alone = costs.Pace(a)
		a.pace = a.alone
	}
}
