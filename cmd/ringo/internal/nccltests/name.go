package nccltests

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/bench"
)

var (
	// testName matches the name of a test as a whole word, in a text whose separators are spaces. The groups are the
	// test and the suffix of a program. Of two names at one place, the longer comes first.
	testName = regexp.MustCompile(`\b(?:nccl)?(all ?reduce|all ?gather|reduce ?scatter|all ?to ?allv?|broadcast|reduce|gather|scatter|` +
		`send ?recv|hypercube)( ?perf)?\b`)
	separators = regexp.MustCompile(`[^a-z]+`)
)

// OperationOf returns the test in the name of a program or a log, such as all_reduce_perf or AllReduce-8.out. It
// ignores case and separators, and prefers the name of a program. The result is "" if there is no test, or several.
func OperationOf(name string) bench.Operation {
	var tests, programs []string
	for _, m := range testName.FindAllStringSubmatch(separators.ReplaceAllString(strings.ToLower(name), " "), -1) {
		test := strings.ReplaceAll(m[1], " ", "")
		tests = append(tests, test)
		if m[2] != "" {
			programs = append(programs, test)
		}
	}

	if len(programs) > 0 {
		tests = programs
	}
	if len(slices.Compact(tests)) != 1 {
		return ""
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
