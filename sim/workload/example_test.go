package workload_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/sim/workload"
)

// This example generates jobs that keep 70% of a cluster with 64 GPUs busy on average.
func ExampleGenerate() {
	jobs, err := workload.Generate(workload.Spec{Mix: "multi", Load: 0.7, Jobs: 200, Seed: 1}, 64)
	if err != nil {
		panic(err)
	}
	fmt.Println(len(jobs.Jobs), "jobs")
	// Output: 200 jobs
}
