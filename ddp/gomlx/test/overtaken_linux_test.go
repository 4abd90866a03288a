package test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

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

// One job is held in the middle of its training, while a second one runs to its end in the same directory.
func TestTwoJobsAtOnce(t *testing.T) {
	launcherPath(t) // only this goroutine may skip the test
	for _, kind := range []faultKind{holdOnly, killOne, killAll} {
		t.Run(string(kind), func(t *testing.T) {
			dir := t.TempDir()
			gate := filepath.Join(t.TempDir(), "gate")
			checkpoints := func() []string { return must(filepath.Glob(filepath.Join(dir, "latest", "checkpoint-*"))) }

			var first outcome
			ended := make(chan struct{})
			go func() {
				defer close(ended)
				f := fault{Kind: kind, Operation: 100, Gate: gate}
				first = launch{order: order{Program: "guide/trainstep", Dir: dir, Fault: f}, ranks: 2}.run(t)
			}()
			for !exists(gate) {
				select {
				case <-ended:
					t.Fatalf("the first job has ended early:\n%s", first.output)
				case <-time.After(10 * time.Millisecond):
				}
			}

			second := launch{order: order{Program: "guide/trainstep", Dir: dir}, ranks: 1}.run(t)
			assert.Zero(t, second.status, second.output)
			before := checkpoints()

			require.NoError(t, os.Remove(gate))
			<-ended
			assert.NotZero(t, first.status, first.output)
			assert.Contains(t, first.output, "another job uses the checkpoint directory")
			assert.Empty(t, first.reports)
			assert.Equal(t, before, checkpoints())
		})
	}
}
