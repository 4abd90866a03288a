package archtest

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

// Each Go block of the training guide is a copy of a region of a test, between "// guide:NAME" and
// "// guide:end".
func TestTrainingGuideQuotesExamples(t *testing.T) {
	var regions []string
	for _, dir := range []string{"ddp", "ddp/gomlx", "ddp/gorgonia"} {
		source := readText(t, dir+"/example_test.go")
		for _, region := range submatches(`(?s)// guide:[a-z-]+\n(.*?)^\t*// guide:end`, source) {
			regions = append(regions, unindent(region))
		}
	}

	blocks := submatches("(?s)^```go\n(.*?)^```", readText(t, "docs/guides/training.md"))
	for i, block := range blocks {
		blocks[i] = strings.TrimSpace(block)
	}
	slices.Sort(regions)
	slices.Sort(blocks)
	assert.Equal(t, regions, blocks)
}

// unindent removes the indentation of the first line from all lines.
func unindent(code string) string {
	code = strings.TrimLeft(code, "\n")
	indent := regexp.MustCompile(`^\t*`).FindString(code)
	return strings.TrimSpace(regexp.MustCompile("(?m)^"+indent).ReplaceAllString(code, ""))
}
