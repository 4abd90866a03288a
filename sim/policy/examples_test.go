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

	customize := func(p *policy.Policy) error {
		p.Order = policy.By("highest response ratio", func(_ *sim.View, j *sim.JobState) float64 {
			return -float64(j.WaitTime()) / float64(j.Duration) // the smallest key comes first
		})
		p.Preemption = policy.NoPreemption
		return nil
	}
	scheduler, err := policy.New("srtf", &policy.Setup{Cluster: cluster, Customize: customize})
	if err != nil {
		panic(err)
	}

	jobs, err := workload.Generate(workload.Spec{Mix: "multi", Jobs: 200, Seed: 1}, cluster.GPUs())
	if err != nil {
		panic(err)
	}
	result, err := sim.Run(context.Background(), sim.Config{
		Cluster:    cluster,
		Scheduler:  scheduler,
		Costs:      sim.NewRing(cluster),
		Submitters: []sim.Submitter{jobs.Submitter()},
	})
	if err != nil {
		panic(err)
	}

	exceedsDay := result.Summary().AvgJCT > (24 * time.Hour).Seconds()
	fmt.Println(len(result.Jobs), "jobs completed; mean JCT exceeds one day:", exceedsDay)
	// Output: 200 jobs completed; mean JCT exceeds one day: true
}

// This placement prefers nodes in racks that already hold ranks of the job.
func ExampleScored() {
	ranksInRack := func(v *sim.View, _ *sim.Pool, _ policy.Claim, taken []sim.GPU, node int) float64 {
		cluster := v.Cluster()
		rack := cluster.Nodes[node].Location
		score := 0.0
		for _, g := range taken {
			if cluster.Nodes[cluster.NodeOf(g)].Location == rack {
				score++
			}
		}
		return score
	}

	together := policy.Scored("same rack", nil, ranksInRack)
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
		nextCheck := v.Now() + time.Hour
		if len(v.Waiting()) > 0 {
			return nil, nextCheck
		}
		submitted++
		job := &sim.Job{ID: submitted, GPUs: 8, Submit: v.Now(), Duration: 5 * time.Hour}
		return []*sim.Job{job}, nextCheck
	}

	result, err := sim.Run(context.Background(), sim.Config{
		Cluster:    cluster,
		Scheduler:  fifo,
		Submitters: []sim.Submitter{submit},
	})
	if err != nil {
		panic(err)
	}

	busy := time.Duration(result.GPUSeconds*float64(time.Second)) / time.Duration(cluster.GPUs())
	fmt.Println(len(result.Jobs), "jobs; mean GPU busy time", busy, "of", result.End)
	// Output: 11 jobs; mean GPU busy time 27h30m0s of 30h0m0s
}
