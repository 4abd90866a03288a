package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// This is the command of the package comment, with so few steps that the weights have not converged.
func TestKilledProcess(t *testing.T) {
	testenv.Long(t)
	dir := t.TempDir()
	ringo, err := testenv.Build(dir, "../../cmd/ringo")
	require.NoError(t, err)
	program, err := testenv.Build(dir, "../sharded")
	require.NoError(t, err)

	for _, minSize := range []string{"1", "4"} {
		cmd := exec.CommandContext(t.Context(), ringo, "run", "-np", "4", "--restarts", "1",
			program, "-kill", "105", "-steps", "110", "-dir", filepath.Join(dir, minSize))
		cmd.Env = append(os.Environ(), "HOME="+dir, "RINGO_MIN_SIZE="+minSize)
		output, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", output)

		// The kill may come before the checkpoint of step 100 has been written in the background.
		assert.Regexp(t, `-50\.sharded step=50|-100\.sharded step=100`, string(output))
		assert.Contains(t, string(output), fmt.Sprintf("weights: %.3f", serialWeights(110)))
	}
}
