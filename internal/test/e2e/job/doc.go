// Package job implements a multi-process workload for end-to-end tests. Each rank calls AllReduce
// in a loop, verifies the results and reports events as JSON lines on stdout.
//
// Ranks re-execute the current binary, whose main or TestMain function must begin with:
//
//	if job.IsRank() {
//		os.Exit(job.Main())
//	}
package job
