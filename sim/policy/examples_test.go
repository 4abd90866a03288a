package policy_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// This example builds a highest-response-ratio-next scheduler by replacing two components of a
// built-in policy.
func Example() {
	cluster, err := sim.Uniform(8, 4, sim.FlatNetwork(10))
	if err != nil {
		panic(err)
	}
	scheduler, err := policy.New("srtf", &policy.Setup{Cluster: cluster, Customize: func(p *policy.Policy) error {
		p.Order = policy.By("highest response ratio", func(_ *sim.View, j *sim.JobState) float64 {
			return -float64(j.WaitTime()) / float64(j.Duration)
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
	fmt.Println(len(result.Jobs), "jobs completed; mean JCT exceeds one day:", result.Summary().AvgJCT > (24*time.Hour).Seconds())
	// Output: 200 jobs completed; mean JCT exceeds one day: true
}

// This placement prefers nodes in racks that already hold ranks of the job.
func ExampleScored() {
	together := policy.Scored("same rack", nil,
		func(v *sim.View, _ *sim.Pool, _ policy.Claim, taken []sim.GPU, node int) (score float64) {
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

// This closed-loop submitter checks the queue every hour and submits a job if it is empty.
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
	result, err := sim.Run(context.Background(), sim.Config{
		Cluster:    cluster,
		Scheduler:  fifo,
		Submitters: []sim.Submitter{submit},
	})
	if err != nil {
		panic(err)
	}
	fmt.Println(len(result.Jobs), "jobs; mean GPU busy time", time.Duration(result.GPUSeconds*1e9)/16, "of", result.End)
	// Output: 11 jobs; mean GPU busy time 27h30m0s of 30h0m0s
}
