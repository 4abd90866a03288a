package transporttest

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestContract checks that the numbered rules in package transport match the subtests.
func TestContract(t *testing.T) {
	var subtests []string
	for _, test := range slices.Concat(memoryTests, hostTests) {
		subtests = append(subtests, test.name)
	}
	subtests = append(subtests, "Memory") // the last subtest, which is in neither table

	doc, err := os.ReadFile("../doc.go")
	require.NoError(t, err)
	ruleStart := regexp.MustCompile(`(?m)^//\s+(\d+)\. (\w+): `) // such as "//  1. Order: "
	rules := ruleStart.FindAllStringSubmatch(string(doc), -1)

	assert.Len(t, rules, len(subtests), "number of contract rules")
	for i := range min(len(rules), len(subtests)) {
		number, name := rules[i][1], rules[i][2]
		if name != subtests[i] {
			t.Errorf("rule %s is %s, but subtest %d is %s", number, name, i+1, subtests[i])
		}
	}
}
