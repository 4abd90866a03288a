package deploy_test

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/deploy"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// This example runs a job with two ranks on this machine. It needs the ringo command in PATH.
func ExampleRun() {
	cluster, err := sim.Uniform(1, 2, sim.FlatNetwork(100))
	if err != nil {
		panic(err)
	}
	scheduler, err := policy.New("fifo", &policy.Setup{Cluster: cluster})
	if err != nil {
		panic(err)
	}
	jobs := workload.FromJobs(&sim.Job{ID: 1, GPUs: 2, Duration: time.Hour, Command: "./train"})

	config := sim.Config{Cluster: cluster, Scheduler: scheduler, Submitters: []sim.Submitter{jobs.Submitter()}}
	result, err := deploy.Run(context.Background(), config, deploy.Config{Launcher: deploy.Local("ringo", "run"), Dir: "jobs"})
	if err != nil {
		panic(err)
	}

	for _, job := range result.Jobs {
		fmt.Printf("job %d ran from %v to %v\n", job.ID, job.Start, job.End)
	}
}
