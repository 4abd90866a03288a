package experiment

import (
	"fmt"
	"time"

	"gonum.org/v1/gonum/stat"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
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

var runaiMechanisms = Experiment{
	Name:   "runai-mechanisms",
	Title:  "preemption for shares and for quotas, each on and off",
	Seeds:  50,
	source: runai.source,
	setup: `Assumed: 4 nodes of 8 GPUs. Within two days, each of two heavy users submits 15 gangs of 8 or 16 GPUs
that take 1 to 5 h, and each of two light users 60 jobs of 1, 2 or 4 GPUs that take 10 to 60 min.
That is a load of 0.8. A restart takes a minute. Quotas of 8 GPUs add up to the cluster, and quotas of
16 to twice as much.`,
	differences: "The source has no such measurement.",
	run: func(t *trial) {
		s := t.mixedUsers()
		t.reportReclaim(s, "neither", "runai,quota=8,reclaim-share=no,reclaim-quota=no")
		for _, quota := range []int{8, 16} {
			name := fmt.Sprintf("quota %d, ", quota)
			spec := fmt.Sprintf("runai,quota=%d", quota)
			t.reportReclaim(s, name+"share only", spec+",reclaim-quota=no")
			t.reportReclaim(s, name+"quota only", spec+",reclaim-share=no")
			t.reportReclaim(s, name+"both", spec)
		}
	},
}

// mixedUsers returns the scenario of runaiMechanisms.
func (t *trial) mixedUsers() scenario {
	var jobs []*sim.Job
	add := func(user string, count int, sizes []int, shortest, longest sim.Time) {
		for range count {
			jobs = append(jobs, &sim.Job{
				User:     user,
				Submit:   t.between(0, 48*time.Hour),
				GPUs:     sizes[t.rand.IntN(len(sizes))],
				Duration: t.between(shortest, longest),
			})
		}
	}
	for _, suffix := range []string{"1", "2"} {
		add("heavy"+suffix, 15, []int{smallestGang, 2 * smallestGang}, time.Hour, 5*time.Hour)
		add("light"+suffix, 60, []int{1, 2, 4}, 10*time.Minute, time.Hour)
	}
	return newScenario(t.cluster(4, sim.Node{GPUs: 8}), jobs)
}

// smallestGang is the size that tells the jobs of heavy users from those of light ones.
const smallestGang = 8

// reportReclaim reports the time that the jobs of light and heavy users lose, and the preemptions.
func (t *trial) reportReclaim(s scenario, name, spec string) {
	result := t.simulate(s, spec, func(p *policy.Policy) error {
		p.Launch.Restart = time.Minute
		return nil
	})

	var light, heavy []float64
	for _, j := range result.Jobs {
		delay := (j.JCT() - j.Duration).Minutes()
		if j.GPUs < smallestGang {
			light = append(light, delay)
		} else {
			heavy = append(heavy, delay)
		}
	}
	t.report(name+": delay of light jobs, min", "-", stat.Mean(light, nil))
	t.report(name+": delay of gangs, min", "-", stat.Mean(heavy, nil))
	t.report(name+": preemptions", "-", float64(result.Preemptions))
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
