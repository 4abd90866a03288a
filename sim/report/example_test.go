package report_test

import (
	"context"
	"os"
	"time"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/policy"
	"github.com/ringo-ccl/ringo/sim/report"
	"github.com/ringo-ccl/ringo/sim/workload"
)

func ExampleWriteJobs() {
	cluster, err := sim.Uniform(2, 4, sim.FlatNetwork(100)) // 2 nodes with 4 GPUs each
	if err != nil {
		panic(err)
	}
	scheduler, err := policy.New("fifo", &policy.Setup{Cluster: cluster})
	if err != nil {
		panic(err)
	}
	jobs := workload.FromJobs(
		&sim.Job{ID: 1, GPUs: 8, Duration: time.Hour},
		&sim.Job{ID: 2, GPUs: 4, Duration: time.Hour, Submit: 10 * time.Minute},
	)

	config := sim.Config{Cluster: cluster, Scheduler: scheduler, Submitters: []sim.Submitter{jobs.Submitter()}}
	result, err := sim.Run(context.Background(), config)
	if err != nil {
		panic(err)
	}

	if err := report.WriteJobs(os.Stdout, result, nil); err != nil {
		panic(err)
	}
	// Output:
	// job,user,gpus,submit_s,start_s,end_s,jct_s,gpu_s,preemptions,nodes,slowdown,version,wait_s,total_wait_s
	// 1,,8,0,0,3600,3600,28800,0,2,1.0000,1,0,0
	// 2,,4,600,3600,7200,6600,14400,0,1,1.0000,1,3000,3000
}
