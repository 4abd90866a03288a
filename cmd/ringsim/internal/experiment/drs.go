package experiment

import (
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

var drs = Experiment{
	Name:   "drs",
	Title:  "weighted autoscaling against fixed-size jobs",
	Seeds:  50,
	source: `"Dynamic resource scheduling", based on DRAGON (2019) and OASiS (2018)`,
	setup: `Published: 4 jobs on 3 nodes with 8 CPUs and 30 GB each.
Assumed: jobs arrive within 5 minutes, run for 5 to 15, and have one of 3 priorities. They request
2 to 4 workers of 1 or 2 CPUs and 2 to 8 GB, and can scale from 1 worker to twice their request.
Resizing takes 30 s. The baseline is fifo-backfill.`,
	differences: `The source reports its best case, which corresponds to the top of the range. Here, throughput is
proportional to the number of workers, which overstates the benefit of growing a job that has a
parameter server.`,
	run: func(t *trial) {
		var jobs []*sim.Job
		for range 4 {
			workers := 2 + t.rand.IntN(3)
			jobs = append(jobs, &sim.Job{
				Submit:   t.between(0, 5*time.Minute),
				Duration: t.between(5*time.Minute, 15*time.Minute),
				Priority: float64(t.rand.IntN(3)),
				GPUs:     workers,
				Min:      1,
				Max:      2 * workers,
				CPUs:     float64(1 + t.rand.IntN(2)),
				MemoryGB: float64(2 + t.rand.IntN(7)),
			})
		}

		// A GPU stands for a worker slot; CPUs and memory run out first.
		s := newScenario(t.cluster(3, sim.Node{GPUs: 8, CPUs: 8, MemoryGB: 30}), jobs)
		fixed := t.simulate(s, "fifo-backfill", nil)
		report := func(suffix, published, spec string) {
			scaled := t.simulateWith(s, spec, policy.Overrides{Restart: 30 * time.Second})
			t.report("mean JCT"+suffix+", % lower", published, reduction(meanJCT(fixed), meanJCT(scaled)))
		}
		report("", "up to 26.56", "drs")
		report(" without shrinking", "-", "drs,shrink=no")
		report(" without growing", "-", "drs,grow=no")
		report(" with neither", "-", "drs,shrink=no,grow=no")
	},
}
