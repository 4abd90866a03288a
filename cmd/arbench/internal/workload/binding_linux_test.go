package workload

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestBindRank checks in a child process that the Go runtime starts with the rank's CPU only.
func TestBindRank(t *testing.T) {
	const childVariable = "WORKLOAD_TEST_CHILD"
	if os.Getenv(childVariable) != "" {
		require.NoError(t, bindRank(1))
		fmt.Println("bound:", runtime.NumCPU(), allowedCores())
		return
	}

	cores := allowedCores()
	first, last := cores[0][0], cores[len(cores)-1][0]
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestBindRank$")
	child.Env = append(os.Environ(), childVariable+"=1", BindingVariable+"="+Binding{{first}, {last}}.String())

	out, err := child.CombinedOutput()
	require.NoError(t, err, "%s", out)
	assert.Contains(t, string(out), fmt.Sprintf("bound: 1 [[%d]]\n", last))
}
