package policy_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim/policy"
)

// TestPoliciesDocumented checks the policy table in docs/guides/simulator.md against the code.
func TestPoliciesDocumented(t *testing.T) {
	var want strings.Builder
	want.WriteString("<!-- policies -->\n| `--policy` | Description |\n| --- | --- |\n")
	for _, d := range policy.Definitions() {
		source := ""
		if d.Source != "" {
			source = ". *" + d.Source + "*"
		}
		fmt.Fprintf(&want, "| `%s` | %s%s |\n", d.Name, d.Description, source)
	}
	want.WriteString("<!-- end -->")

	text, err := os.ReadFile("../../docs/guides/simulator.md")
	require.NoError(t, err)
	if !strings.Contains(string(text), want.String()) {
		t.Errorf("the policy table in docs/guides/simulator.md is out of date; replace it with:\n%s", &want)
	}
}
