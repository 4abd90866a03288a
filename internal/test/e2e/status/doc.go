// Package status tests "ringo status" on faulty and healthy jobs that run on emulated hosts.
//
// Whether a rank or a link counts as slow depends on the load of the machine. Most such tests therefore need
// RINGO_TEST_TIMED=1, as in ".ci/full timed". TestSavedJobs diagnoses the records of earlier jobs instead.
// To record them again, for example after a change of their format, run
//
//	RINGO_TEST_TIMED=1 .ci/env go test ./internal/test/e2e/status -run GeneratedJobs -update
package status
