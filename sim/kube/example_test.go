package kube_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/kube"
	"github.com/ringo-ccl/ringo/sim/remote"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// The first job takes the whole cluster, so kube-scheduler makes the second one wait.
func ExampleRun() {
	cluster, err := sim.Uniform(2, 4, sim.FlatNetwork(100)) // 2 nodes with 4 GPUs each
	if err != nil {
		panic(err)
	}
	jobs := workload.FromJobs(
		&sim.Job{ID: 1, GPUs: 8, Duration: time.Hour},
		&sim.Job{ID: 2, GPUs: 4, Duration: time.Hour, Submit: 10 * time.Minute},
	)

	config := sim.Config{Cluster: cluster, Submitters: []sim.Submitter{jobs.Submitter()}}
	result, err := kube.Run(context.Background(), config, remote.Options{Pack: true})
	if err != nil {
		panic(err)
	}

	for _, job := range result.Jobs {
		fmt.Printf("job %d ran from %v to %v\n", job.ID, job.Start, job.End)
	}
	// Output:
	// job 1 ran from 0s to 1h0m0s
	// job 2 ran from 1h0m0s to 2h0m0s
}
