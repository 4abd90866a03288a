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

// workflowTargets returns the arguments with which a workflow calls make. They are the entries of its
// matrices, which are the only list items with an indent of 10 spaces.
func workflowTargets(t *testing.T, name string) []string {
	return submatches(`^ {10}- (.+)$`, readText(t, ".github/workflows/"+name))
}

func TestEverySuiteRunsInAWorkflow(t *testing.T) {
	// A suite is a documented target such as "test-cuda", or a recipe such as "e2e.field", which is run
	// as "make e2e SUITE=field".
	makefile := readText(t, "Makefile")
	suites := submatches(`^(test[a-z-]*|lint|vuln|fuzz):.*## `, makefile)
	for _, recipe := range submatches(`^## ((?:check|e2e)\.\w+):`, makefile) {
		suites = append(suites, strings.Replace(recipe, ".", " SUITE=", 1))
	}

	perCommit := workflowTargets(t, "ci.yml")
	weekly := workflowTargets(t, "weekly.yml")
	assert.ElementsMatch(t, suites, slices.Concat(perCommit, weekly))

	gate := submatches(`(?:run|nice) make ([a-z0-9-]+(?: SUITE=\w+)?)`, readText(t, ".ci/run"))
	assert.ElementsMatch(t, perCommit, gate, "ci.yml and .ci/run must run the same checks")
}

// The README links each stage's function to a file, so the function must be the first that a reader sees.
func TestREADMELinksToStages(t *testing.T) {
	link := regexp.MustCompile("\\[`(\\w+)`\\]\\((pipeline/\\w+\\.go)\\)")
	links := link.FindAllStringSubmatch(readText(t, "README.md"), -1)
	require.Len(t, links, 5, "one link for each stage")

	for _, match := range links {
		function, file := match[1], match[2]
		declared := submatches(`^func (?:\(.*?\) )?(\w+)`, readText(t, file))
		require.NotEmpty(t, declared, file)
		assert.Equal(t, function, declared[0], file)
	}
}
