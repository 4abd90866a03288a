// Package cluster tests GPU buffers and RDMA together, on the hosts of package emulator. Run it with
// ".ci/run cluster", or a single test with
//
//	.ci/env internal/test/emulator/build.sh
//	.ci/env go test ./internal/test/e2e/cluster -run PATTERN
//
// A test describes hosts and steps, and examines the outcome of each step:
//
//	c := emulator.New(t, emulator.DGXH100(4).Times(2)...)
//	r := run(t, c, step{Shrink: []int{5}}, step{Op: allReduce, Bytes: 8 << 20})
//	assert.LessOrEqual(t, r.steps[1].busiestNIC(), 0.35)
//	assert.Empty(t, r.warnings())
//
// The ranks (rank_linux_test.go) use the public API with default settings, and fail the test if a result
// is wrong. outcome_linux_test.go has what a test can ask about a job. To run arbench or ringo instead, use
// runCommand.
package cluster
