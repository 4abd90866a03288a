package experiment

import (
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/sim"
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
		for _, run := range speconRuns {
			t.reportMigration(run, t.speconScenario(run), "", noMigration, "specon")
		}
	},
}

var speconMechanisms = Experiment{
	Name:   "specon-mechanisms",
	Title:  "speculative migration and rebalancing, each on and off",
	Seeds:  specon.Seeds,
	source: specon.source,
	setup: `The workloads of the experiment specon. Figures are relative to no migration unless they say
otherwise. With alpha=1, a job converges at its third sample, which shows what the loss contributes.`,
	differences: "The paper does not separate its mechanisms.",
	run: func(t *trial) {
		const rebalancing = "specon,speculate=no"
		for _, run := range speconRuns {
			run.publishedJCT = "-"
			run.publishedMakespan = "-"
			s := t.speconScenario(run)

			t.reportMigration(run, s, ", speculation only", noMigration, "specon,rebalance=no")
			t.reportMigration(run, s, ", rebalancing only", noMigration, rebalancing)
			t.reportMigration(run, s, ", both", noMigration, "specon")
			t.reportMigration(run, s, ", both with alpha=1", noMigration, "specon,alpha=1")
			t.reportMigration(run, s, ", both against rebalancing", rebalancing, "specon")
		}
	},
}

const noMigration = "specon,speculate=no,rebalance=no"

var speconRuns = []speconRun{
	{jobs: 20, nodes: 4, within: 300 * time.Second, publishedJCT: "13.6", publishedMakespan: "24.7"},
	{jobs: 30, nodes: 4, within: 600 * time.Second, publishedJCT: "7.6", publishedMakespan: "14.8"},
	{jobs: 50, nodes: 8, within: 1200 * time.Second, publishedJCT: "7.2", publishedMakespan: "11.1"},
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

// speconScenario draws the jobs of a workload.
func (t *trial) speconScenario(run speconRun) scenario {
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
	return newScenario(t.cluster(run.nodes, sim.Node{GPUs: run.jobs, CPUs: 16}), jobs)
}

// reportMigration reports by how much the policy spec lowers the mean JCT and the makespan of s against baseline.
func (t *trial) reportMigration(run speconRun, s scenario, suffix, baseline, spec string) {
	before := t.simulate(s, baseline, nil)
	after := t.simulate(s, spec, nil)

	prefix := strconv.Itoa(run.jobs) + " jobs" + suffix + ": "
	t.report(prefix+"mean JCT, % lower", run.publishedJCT, reduction(meanJCT(before), meanJCT(after)))
	t.report(prefix+"makespan, % lower", run.publishedMakespan, reduction(before.End.Seconds(), after.End.Seconds()))
}
