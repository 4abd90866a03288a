package experiment

import (
	"time"

	"github.com/ringo-ccl/ringo/sim"
)

var runai = Experiment{
	Name:   "runai",
	Title:  "fair shares by preemption",
	Seeds:  1,
	source: "Run:AI, Batch Scheduler for Kubernetes, 2018",
	setup: `Published: Bob's single-GPU jobs occupy all 4 GPUs when Alice submits hers.
Added: the same on a cluster of 8 GPUs, 4 of which have failed.`,
	differences: "The source gives a worked example rather than a measurement, so the counts should be equal.",
	run: func(t *trial) {
		t.reportShares("", "2", nil)
		t.reportShares(" after a node failure", "-", []sim.Change{{Node: "n1", GPU: allGPUs}})
	},
}

// allGPUs is the [sim.Change.GPU] of a change that affects a whole node.
const allGPUs = -1

// reportShares reports the preemptions, and each user's GPUs a minute after Alice submits her jobs.
// The cluster has an extra node for each failure, so that 4 GPUs remain.
func (t *trial) reportShares(suffix, published string, failures []sim.Change) {
	var jobs []*sim.Job
	for range 4 {
		jobs = append(jobs,
			&sim.Job{User: "Bob", GPUs: 1, Duration: time.Hour},
			&sim.Job{User: "Alice", GPUs: 1, Duration: time.Hour, Submit: time.Minute})
	}
	s := newScenario(t.cluster(1+len(failures), sim.Node{GPUs: 4}), jobs)
	s.Changes = failures
	s.Until = 2 * time.Minute

	gpus := map[string]float64{} // by user
	s.Observe = func(e sim.Event) {
		switch e.Type {
		case "start":
			gpus[e.Job.User]++
		case "stop":
			gpus[e.Job.User]--
		}
	}
	result := t.simulate(s, "runai", nil)

	t.report("preemptions"+suffix, published, float64(result.Preemptions))
	t.report("Bob's GPUs"+suffix, published, gpus["Bob"])
	t.report("Alice's GPUs"+suffix, published, gpus["Alice"])
}
