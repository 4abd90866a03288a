package experiment

import (
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
)

var specon = Experiment{
	Name:   "specon",
	Title:  "migration of converged jobs against round-robin placement",
	Seeds:  50,
	source: "Y. Mao et al., Speculative Container Scheduling for Deep Learning Applications, 2020",
	setup: `Published: nodes with 16 CPUs; 20 jobs within 300 s and 30 within 600 s on 4 nodes, and 50 within
1,200 s on 8; loss curves of a VAE, a GRU and a bidirectional RNN; 5 s per migration.
Assumed: a job reserves no CPUs, can keep all 16 busy, and takes 60 to 400 s alone.`,
	differences: `The abstract gives 14.8% for completion time and 24.7% for makespan; the table has the figures of
the evaluation, each from one workload. Simulated jobs share CPUs without overhead, so migration
adds throughput only when a node would otherwise be idle. On the two crowded workloads, that happens
mostly near the end, which helps the makespan more than the mean.`,
	run: func(t *trial) {
		t.reportMigration(speconRun{jobs: 20, nodes: 4, within: 300 * time.Second, publishedJCT: "13.6", publishedMakespan: "24.7"})
		t.reportMigration(speconRun{jobs: 30, nodes: 4, within: 600 * time.Second, publishedJCT: "7.6", publishedMakespan: "14.8"})
		t.reportMigration(speconRun{jobs: 50, nodes: 8, within: 1200 * time.Second, publishedJCT: "7.2", publishedMakespan: "11.1"})
	},
}

// speconCurves achieve 65%, 90% and 98% of their reduction in the first fifth of a job.
var speconCurves = []sim.LossCurve{5.25, 11.5, 19.6}

// speconRun is one workload of the paper and its results, which are reductions in percent.
type speconRun struct {
	jobs   int
	nodes  int
	within sim.Time // all jobs are submitted by this time

	publishedJCT      string
	publishedMakespan string
}

// reportMigration reports by how much migration lowers the mean JCT and the makespan of a workload.
func (t *trial) reportMigration(run speconRun) {
	var jobs []*sim.Job
	for range run.jobs {
		jobs = append(jobs, &sim.Job{
			Submit:   t.between(0, run.within),
			Duration: t.between(60*time.Second, 400*time.Second),
			GPUs:     1,
			CPUUsage: 16,
			Loss:     speconCurves[t.rand.IntN(len(speconCurves))],
		})
	}

	// A GPU stands for a container slot, of which there are enough for all jobs.
	s := newScenario(t.cluster(run.nodes, sim.Node{GPUs: run.jobs, CPUs: 16}), jobs)
	static := t.simulate(s, "specon", func(p *policy.Policy) error {
		p.Preemption = policy.NoPreemption
		return nil
	})
	migrating := t.simulate(s, "specon", nil)

	prefix := strconv.Itoa(run.jobs) + " jobs: "
	t.report(prefix+"mean JCT, % lower", run.publishedJCT, reduction(meanJCT(static), meanJCT(migrating)))
	t.report(prefix+"makespan, % lower", run.publishedMakespan, reduction(static.End.Seconds(), migrating.End.Seconds()))
}
