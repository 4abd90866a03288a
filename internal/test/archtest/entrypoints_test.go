package archtest

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// readText returns a file of the repository.
func readText(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(rootDir, name))
	require.NoError(t, err)
	return string(text)
}

// submatches returns the first group of each match of pattern, in which ^ and $ match at every line.
func submatches(pattern, text string) []string {
	var found []string
	for _, match := range regexp.MustCompile("(?m)"+pattern).FindAllStringSubmatch(text, -1) {
		found = append(found, match[1])
	}
	return found
}

// TestWorkflowRunsEveryStep checks the lists by which two machines divide the gate.
func TestWorkflowRunsEveryStep(t *testing.T) {
	lists := submatches(`^ +- (\w[\w ]+)$`, readText(t, ".github/workflows/ci.yml"))
	inWorkflow := strings.Fields(strings.Join(lists, " "))

	steps := submatches(`^check_(\w+)\(\)`, readText(t, ".ci/run"))
	assert.ElementsMatch(t, steps, append(inWorkflow, "compile"))

	for _, list := range lists {
		byPosition := func(a, b string) int { return slices.Index(steps, a) - slices.Index(steps, b) }
		assert.True(t, slices.IsSortedFunc(strings.Fields(list), byPosition), "%q is not in the order of .ci/run", list)
	}
}

func TestEveryEndToEndSuiteRuns(t *testing.T) {
	var scripts string
	for _, name := range []string{".ci/lib.sh", ".ci/run", ".ci/full", ".ci/release"} {
		scripts += readText(t, name)
	}

	// The scripts write $e2e/a or $e2e/{a,b}.
	lists := submatches(`\$e2e/\{?([\w,]+)`, scripts)
	run := strings.Split(strings.Join(lists, ","), ",")
	run = append(run, "training") // has only benchmarks

	tests, err := filepath.Glob(filepath.Join(rootDir, "internal/test/e2e/*/*_test.go"))
	require.NoError(t, err)
	require.NotEmpty(t, tests)
	for _, file := range tests {
		assert.Contains(t, run, filepath.Base(filepath.Dir(file)), "no script runs %s", file)
	}
}
