// Package job is a small job for tests: ranks, each a process on a host of its own or beside others, that add up
// numbers in a loop, check the sums, and say what happens to them.
//
// The ranks run the test's own program. Its main function begins with
//
//	if job.Called() {
//		os.Exit(job.Main())
//	}
package job
