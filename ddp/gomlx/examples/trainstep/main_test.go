package main

import (
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// runMain is the environment entry that makes the test binary run the example.
const runMain = "TRAINSTEP_TEST_MAIN=1"

func TestMain(m *testing.M) {
	if slices.Contains(os.Environ(), runMain) {
		main()
	}
	m.Run()
}

// The second launch finds the last checkpoint. The package ddp/gomlx/test interrupts the program on several ranks.
func TestPrintsTheLine(t *testing.T) {
	program, err := os.Executable()
	require.NoError(t, err)

	dir := t.TempDir()
	for range 2 {
		cmd := exec.CommandContext(t.Context(), program)
		cmd.Dir = dir
		cmd.Stderr = t.Output()
		cmd.Env = append(os.Environ(), runMain, "GOMLX_BACKEND=go") // the only one that the example links

		output, err := cmd.Output()
		require.NoError(t, err)
		assert.Equal(t, "y = 3.0x + 1.0\n", string(output))
	}
}
