package main

import (
	"bufio"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestDoctorSaysWhatItWaitsFor has a rank whose store does not exist, and whose output goes to a pipe.
func TestDoctorSaysWhatItWaitsFor(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	cmd := binary.Command(t, "doctor", "--device", "cpu")
	cmd.Env = append(cmd.Env, strings.Fields("RINGO_RANK=1 RINGO_WORLD_SIZE=2 RINGO_JOB=j RINGO_STORE=ringo://127.0.0.1:1")...)
	stderr, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	// The final report says "cannot reach" instead, and then the output ends.
	found := false
	for lines := bufio.NewScanner(stderr); !found && lines.Scan(); {
		found = strings.Contains(lines.Text(), "trying to reach the rendezvous store")
	}
	assert.True(t, found, "no line names the step")

	assert.NoError(t, cmd.Process.Kill())
	assert.Error(t, cmd.Wait())
}
