package test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The launcher keeps the job's ID when it restarts ranks. Here two launches with the same ID stand for a job before
// and after all its ranks were killed, which lets another job run to its end in between.
func TestRestartAfterAnotherJob(t *testing.T) {
	dir := t.TempDir()
	launchAs := func(id string, ranks int, f fault) outcome {
		t.Setenv("RINGO_JOB", id)
		return launch{order: order{Program: "guide/trainstep", Dir: dir, Fault: f}, ranks: ranks}.run(t)
	}
	checkpoints := func() []string { return must(filepath.Glob(filepath.Join(dir, "latest", "checkpoint-*"))) }

	launchAs("first", 2, fault{Kind: stopAll, Operation: 100})
	second := launchAs("second", 1, fault{})
	require.Zero(t, second.status, second.output)
	before := checkpoints()

	restarted := launchAs("first", 2, fault{})
	assert.Equal(t, 1, restarted.status, restarted.output)
	assert.Equal(t, 2, strings.Count(restarted.output, "another job uses the checkpoint directory"), restarted.output)
	assert.NotContains(t, restarted.output, "restarting")
	assert.Equal(t, before, checkpoints())
}
