package policy_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// A scheduler of your own is a composition like those of the table, with a piece of yours: here, who has waited longest for the work that it wants runs
// first.
func Example() {
	cluster, err := sim.Uniform(8, 4, sim.FlatNetwork(10))
	if err != nil {
		panic(err)
	}
	scheduler, err := policy.New("srtf", &policy.Setup{Cluster: cluster, Customize: func(p *policy.Policy) error {
		p.Order = policy.By("longest wait by work", func(_ *sim.View, a *sim.JobState) float64 {
			return -float64(a.WaitTime()) / float64(a.Duration)
		})
		p.Preemption = policy.NoPreemption
		return nil
	}})
	if err != nil {
		panic(err)
	}
	jobs, err := workload.Generate(workload.Spec{Mix: "multi", Jobs: 200, Seed: 1}, cluster.GPUs())
	if err != nil {
		panic(err)
	}
	result, err := sim.Run(context.Background(), sim.Config{Cluster: cluster, Scheduler: scheduler, Costs: sim.NewRing(cluster),
		Submitters: []sim.Submitter{jobs.Submitter()}})
	if err != nil {
		panic(err)
	}
	fmt.Println(len(result.Jobs), "jobs have ended; more than a day on average:", result.Summary().AvgJCT > (24*time.Hour).Seconds())
	// Output: 200 jobs have ended; more than a day on average: true
}

// Filters and scores, as kube-scheduler's plug-ins have them, make a placement: nodes of the rack where the job has ranks already are best.
func ExampleScored() {
	together := policy.Scored("same rack", nil, func(v *sim.View, _ *sim.Pool, _ policy.Claim, taken []sim.GPU, node int) (score float64) {
		for _, g := range taken {
			if v.Cluster().Nodes[v.Cluster().NodeOf(g)].Location == v.Cluster().Nodes[node].Location {
				score++
			}
		}
		return score
	})
	fmt.Println(together.Name)
	// Output: same rack
}

// A submitter sees how the simulation goes: this one looks every hour, and submits a job whenever nobody waits.
func Example_submitter() {
	cluster, err := sim.Uniform(4, 4, sim.FlatNetwork(10))
	if err != nil {
		panic(err)
	}
	fifo, err := policy.New("fifo", &policy.Setup{Cluster: cluster})
	if err != nil {
		panic(err)
	}
	submitted := 0
	submit := func(v *sim.View) ([]*sim.Job, sim.Time) {
		if v.Now() >= 24*time.Hour {
			return nil, sim.Never
		}
		if len(v.Waiting()) > 0 {
			return nil, v.Now() + time.Hour
		}
		submitted++
		return []*sim.Job{{ID: submitted, GPUs: 8, Submit: v.Now(), Duration: 5 * time.Hour}}, v.Now() + time.Hour
	}
	result, err := sim.Run(context.Background(), sim.Config{Cluster: cluster, Scheduler: fifo, Submitters: []sim.Submitter{submit}})
	if err != nil {
		panic(err)
	}
	fmt.Println(len(result.Jobs), "jobs, and GPUs in use for", time.Duration(result.GPUSeconds*1e9)/16, "of", result.End)
	// Output: 11 jobs, and GPUs in use for 27h30m0s of 30h0m0s
}
