package experiment

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
	"gonum.org/v1/gonum/stat"
)

const (
	bloxPaper = "S. Agarwal et al., Blox: A Modular Toolkit for Deep Learning Schedulers, 2024"
	bloxRound = 5 * time.Minute
)

// bloxJobs returns single-GPU jobs with Poisson arrivals.
func (t *trial) bloxJobs(count int, perHour float64) []*sim.Job {
	var jobs []*sim.Job
	var at sim.Time
	for range count {
		gapHours := t.rand.ExpFloat64() / perHour
		at += sim.Time(gapHours * float64(time.Hour))
		jobs = append(jobs, t.bloxJob(at))
	}
	return jobs
}

// bloxJob returns a job that runs for 10^x minutes, where x is uniform in [1.5, 3] for 80% of the
// jobs and in [3, 4] for the rest.
func (t *trial) bloxJob(submit sim.Time) *sim.Job {
	// A long job discards its first draw. Avoiding that would change the workload of every seed.
	x := 1.5 + 1.5*t.rand.Float64()
	if isLong := t.rand.Float64() < 0.2; isLong {
		x = 3 + t.rand.Float64()
	}
	minutes := math.Pow(10, x)
	return &sim.Job{Submit: submit, GPUs: 1, Duration: sim.Time(minutes * float64(time.Minute))}
}

// bloxCluster returns the cluster of the paper: 128 GPUs in nodes of 4.
func (t *trial) bloxCluster() *sim.Cluster {
	return t.cluster(32, sim.Node{GPUs: 4})
}

// bloxJCT returns the mean JCT of jobs 3,000 to 4,000 on 128 GPUs.
func (t *trial) bloxJCT(jobs []*sim.Job, spec string, overrides policy.Overrides) float64 {
	overrides.Seed = t.seed
	s := newScenario(t.bloxCluster(), jobs)
	result := t.simulateWith(s, spec, overrides)
	return trackedJCT(result, 3000, 4000)
}

var bloxPolicies = Experiment{
	Name:   "blox-policies",
	Title:  "FIFO, LAS and SRTF on a bursty workload",
	Seeds:  1,
	source: bloxPaper,
	setup: `Published: 128 GPUs, 5-minute rounds, 8 long jobs per hour and a burst of short ones every 4 hours;
jobs 1,000 to 2,000 are measured. The figures are those of the paper's artifact.`,
	differences: "The generator and the rounding follow the artifact (--generate blox --as blox), so none are expected.",
	run: func(t *trial) {
		jobs, err := workload.Generate(workload.Spec{Mix: "blox", Load: 8, Jobs: 22356}, 128)
		t.keepError(err)
		s := scenario{
			Config:  sim.Config{Cluster: t.bloxCluster(), Quantum: bloxRound},
			jobs:    jobs,
			emulate: "blox",
		}

		runs := []struct{ policy, published string }{
			{"fifo", "77469.62"},
			{"las", "89664.43"},
			{"srtf", "78551.54"},
		}
		for _, run := range runs {
			result := t.simulateWith(s, run.policy, policy.Overrides{Admission: "load=1.2"})
			t.report(run.policy+", admission 1.2: mean JCT, s", run.published, trackedJCT(result, 1000, 2000))
		}
	},
}

var bloxAdmission = Experiment{
	Name:   "blox-admission",
	Title:  "LAS with admission control against LAS alone",
	Seeds:  3,
	source: bloxPaper,
	setup: `Published: 128 GPUs, 8 jobs per hour, with and without spikes; jobs 3,000 to 4,000 are measured.
Assumed: single-GPU jobs of 32 minutes to 7 days; a spike adds 16 within one hour of each day.`,
	differences: `These jobs offer a load of 1.05, or 1.13 with spikes, so there is no steady state. LAS postpones
the longest jobs until arrivals stop, so even the sign of the result depends on the length of the
trace, which is an assumption here.`,
	run: func(t *trial) {
		jobs := t.bloxJobs(16000, 8)
		t.reportAdmission("6,000 jobs, ", jobs[:6000], []admissionRun{
			{limit: "1.2", published: "15"},
		})
		t.reportAdmission("16,000 jobs, ", jobs, []admissionRun{
			{limit: "1.5", published: "5"},
			{limit: "1.2", published: "15"},
			{limit: "1.0", published: "30"},
		})

		jobs = t.addDailySpikes(jobs)
		t.reportAdmission("with spikes, ", jobs, []admissionRun{
			{limit: "1.5", published: "15.4"},
			{limit: "1.2", published: "27.3"},
		})
	},
}

// addDailySpikes appends 16 jobs for the first hour of each day of jobs, which must be sorted by
// submission time. The result is not sorted.
func (t *trial) addDailySpikes(jobs []*sim.Job) []*sim.Job {
	end := jobs[len(jobs)-1].Submit
	for day := sim.Time(0); day < end; day += 24 * time.Hour {
		for range 16 {
			submit := t.between(day, day+time.Hour)
			jobs = append(jobs, t.bloxJob(submit))
		}
	}
	return jobs
}

// admissionRun is a limit on the admitted load and the published reduction of the mean JCT.
type admissionRun struct {
	limit, published string
}

// reportAdmission reports by how much each limit lowers the mean JCT of LAS.
func (t *trial) reportAdmission(prefix string, jobs []*sim.Job, runs []admissionRun) {
	unlimited := t.bloxJCT(jobs, "las", policy.Overrides{})
	for _, run := range runs {
		limited := t.bloxJCT(jobs, "las", policy.Overrides{Admission: "load=" + run.limit})
		t.report(prefix+"limit "+run.limit+": mean JCT, % lower", run.published, reduction(unlimited, limited))
	}
}

var bloxLoss = Experiment{
	Name:   "blox-loss",
	Title:  "termination by loss against a fixed number of epochs",
	Seeds:  10,
	source: bloxPaper,
	setup: `Published: FIFO on 128 GPUs at 7 jobs per hour; 75% of the jobs come within 0.2% of their final loss
after 40% of their epochs. Assumed: their loss decays exponentially, and that of the others linearly.`,
	differences: `The published workload saves 45% of the work by construction; shorter queues add to that. The other
thresholds depend on the assumed curves.`,
	run: func(t *trial) {
		jobs := t.bloxJobs(4001, 7) // up to the last job that bloxJCT measures
		full := t.bloxJCT(jobs, "fifo", policy.Overrides{})

		runs := []struct{ threshold, published string }{
			{"0.002", "44"},
			{"0.0002", "-"},
			{"0.02", "-"},
		}
		for _, run := range runs {
			early := t.bloxJCT(jobs, "fifo", policy.Overrides{Termination: "loss=" + run.threshold})
			t.report("threshold "+run.threshold+": mean JCT, % lower", run.published, reduction(full, early))
		}
	},
}

var bloxPlacement = Experiment{
	Name:   "blox-placement",
	Title:  "consolidating all jobs against Tiresias's skew heuristic",
	Seeds:  10,
	source: bloxPaper,
	setup: `Published: Tiresias on 128 V100 GPUs with 10 Gbit/s links; consolidation wins at high loads.
Assumed: 1,000 jobs of five common models; 70% use 1 GPU, and 10% each use 2, 4 and 8.`,
	differences: `The source gives a chart, so only the direction can be compared. It uses profiled step times, whereas
these come from the network model, in which a fragmented job is slow even on an idle cluster.`,
	run: func(t *trial) {
		t.reportConsolidation(1, "-")
		t.reportConsolidation(3, "above 0")
	},
}

// reportConsolidation reports by how much consolidating all jobs lowers the mean JCT at an arrival rate.
func (t *trial) reportConsolidation(jobsPerHour float64, published string) {
	jobs := t.bloxJobs(1000, jobsPerHour)
	for _, j := range jobs {
		// Draws 0 to 6 give 1 GPU, and 7, 8 and 9 give 2, 4 and 8.
		draw := t.rand.IntN(10)
		j.GPUs = 1 << max(0, draw-6)
	}
	s := newScenario(t.bloxCluster(), jobs)
	t.keepError(s.jobs.AssignModels("mixed", t.seed))

	skew := t.simulateWith(s, "tiresias", policy.Overrides{Placement: "skew"})
	consolidated := t.simulateWith(s, "tiresias", policy.Overrides{Placement: "consolidate"})
	name := fmt.Sprintf("%g jobs/h: mean JCT, %% lower", jobsPerHour)
	t.report(name, published, reduction(meanJCT(skew), meanJCT(consolidated)))
}

var bloxBandwidth = Experiment{
	Name:   "blox-bandwidth",
	Title:  "bandwidth-aware against random choice of GPUs within a node",
	Seeds:  10,
	source: bloxPaper,
	setup: `Published: nodes of 4 GPUs in which the pairs 0-3 and 1-2 have twice the bandwidth of the others.
Assumed: 50 and 100 Gbit/s; 1,000 VGG-16 jobs, half with 1 GPU and half with 2, at 4 jobs per hour
on 32 nodes. Bandwidth is averaged over the 2-GPU jobs that run on one node.`,
	differences: `A random pair has 4/3 of the lower bandwidth, so the expected ratio is 1.5 on idle nodes. On busy
nodes, a fast pair is not always free.`,
	run: func(t *trial) {
		const slow, fast = 6.25, 12.5 // GB/s
		links := [][]float64{
			{0, slow, slow, fast},
			{slow, 0, fast, slow},
			{slow, fast, 0, slow},
			{fast, slow, slow, 0},
		}

		jobs := t.bloxJobs(1000, 4)
		for _, j := range jobs {
			j.GPUs += t.rand.IntN(2)
		}
		s := newScenario(t.cluster(32, sim.Node{GPUs: 4, Links: links}), jobs)
		t.keepError(s.jobs.AssignModels("vgg16", t.seed))

		randomGBPerS, randomJCT := t.measurePlacement(s, policy.Placement{Name: "random GPUs", Find: randomGPUs})
		awareGBPerS, awareJCT := t.measurePlacement(s, policy.Bandwidth)
		t.report("bandwidth, ratio", "1.47", awareGBPerS/randomGBPerS)
		t.report("mean JCT, % lower", "-", reduction(randomJCT, awareJCT))
	},
}

// measurePlacement returns the mean link bandwidth and the mean JCT under FIFO with the given placement.
func (t *trial) measurePlacement(s scenario, placement policy.Placement) (gbPerS, jct float64) {
	var samples []float64
	s.Observe = func(e sim.Event) {
		if e.Type != "start" {
			return
		}
		bandwidth := s.Cluster.LinkBandwidth(e.GPUs)
		usesLinkWithinNode := !math.IsInf(bandwidth, 1)
		if usesLinkWithinNode {
			samples = append(samples, bandwidth)
		}
	}

	result := t.simulate(s, "fifo", func(p *policy.Policy) error {
		p.Placement = placement
		return nil
	})
	return stat.Mean(samples, nil), meanJCT(result)
}

// randomGPUs takes random free GPUs from the nodes that [policy.BestFit] selects.
func randomGPUs(v *sim.View, pool *sim.Pool, c policy.Claim) []sim.GPU {
	// Only the nodes of this allocation matter, so its GPUs go back into the pool.
	alloc := policy.BestFit.Find(v, pool, c)
	pool.Release(alloc)

	for rank, g := range alloc {
		node := v.Cluster().NodeOf(g)
		// Picking all of the node's free GPUs from a copy lists them without taking them.
		free := pool.Clone().Pick(nil, node, pool.OnNode(node))
		alloc[rank] = free[v.Rand().IntN(len(free))]
		pool.Take(alloc[rank : rank+1])
	}
	return alloc
}

var bloxAuto = Experiment{
	Name:   "blox-auto",
	Title:  "automatic choice of the policy against fixed policies",
	Seeds:  3,
	source: bloxPaper,
	setup: `Published: FIFO, SRTF and LAS, each with three admission policies, are simulated every 50 minutes.
Scaled down: 100 jobs at 1 per hour on 8 GPUs.`,
	differences: `The source gives a chart, so only the direction can be compared. The forecasts know the true
durations, but not the future arrivals.`,
	run: func(t *trial) {
		s := newScenario(t.cluster(2, sim.Node{GPUs: 4}), t.bloxJobs(100, 1))

		var fixedJCTs []float64
		for _, spec := range []string{"fifo", "srtf", "las"} {
			for _, admission := range []string{"all", "load=1.2", "load=1.4"} {
				result := t.simulateWith(s, spec, policy.Overrides{Admission: admission})
				fixedJCTs = append(fixedJCTs, meanJCT(result))
			}
		}
		autoJCT := meanJCT(t.simulate(s, "auto", nil))

		t.report("mean JCT / best fixed policy's", "about 1", autoJCT/slices.Min(fixedJCTs))
		t.report("mean JCT / worst fixed policy's", "-", autoJCT/slices.Max(fixedJCTs))
	},
}
