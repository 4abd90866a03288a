package nccltests

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
)

var (
	// testName matches the tests in a text without separators. The leftmost match of "allreduce" hides its "reduce", and
	// of the alternatives at one place, the longer one comes first.
	testName = regexp.MustCompile(
		`allreduce|allgather|reducescatter|alltoallv|alltoall|broadcast|reduce|gather|scatter|sendrecv|hypercube`)
	separators  = regexp.MustCompile(`[^a-z0-9]+`)
	programName = regexp.MustCompile(`\w+_perf`)
)

// OperationOf returns the test in the name of a program or a log, such as all_reduce_perf or AllReduce-8.out. It
// ignores case and separators. The result is "" if the name has no test or several.
func OperationOf(name string) bench.Operation {
	// Without this, the separator after alltoall in "alltoall_v100.log" would make it alltoallv.
	name = strings.ToLower(name)
	hasV := strings.Contains(name, "allv")

	tests := testName.FindAllString(separators.ReplaceAllString(name, ""), -1)
	if len(slices.Compact(tests)) != 1 {
		return ""
	}
	if !hasV {
		return bench.Operation(strings.Replace(tests[0], "alltoallv", "alltoall", 1))
	}
	return bench.Operation(tests[0])
}

// CheckOperation returns an error unless package bench does the same work for o as nccl-tests.
func CheckOperation(o bench.Operation) error {
	if o != "sendrecv" && !slices.Contains(bench.Collectives(), o) {
		return fmt.Errorf("cannot compare with %s_perf; use a test such as all_reduce_perf", o)
	}
	return nil
}
