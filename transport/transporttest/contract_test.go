package transporttest

import (
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestContract checks that the numbered rules in package transport match the subtests.
func TestContract(t *testing.T) {
	text, err := os.ReadFile("../doc.go")
	require.NoError(t, err)
	var names []string
	for _, s := range append(append([]subtest{}, memoryTests...), hostTests...) {
		names = append(names, s.name)
	}
	names = append(names, "Memory")
	rules := regexp.MustCompile(`(?m)^//\s+(\d+)\. (\w+): `).FindAllStringSubmatch(string(text), -1)
	assert.Len(t, rules, len(names), "number of contract rules")
	for i := range min(len(rules), len(names)) {
		if rules[i][2] != names[i] {
			t.Errorf("rule %s is %s, but subtest %d is %s", rules[i][1], rules[i][2], i+1, names[i])
		}
	}
}
