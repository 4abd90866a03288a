package main

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// A trainingJob is a "ringo run" of the scenario "ddp".
type trainingJob struct {
	t      *testing.T
	cmd    *exec.Cmd
	lines  *bufio.Scanner // of both output streams
	output string         // the lines so far
}

// startTraining starts a job with the given value of scriptVariable.
func startTraining(t *testing.T, script string, flags ...string) *trainingJob {
	return startTrainingWith(t, testenv.TempDir(t), script, flags...)
}

// startTrainingWith is startTraining for a job that keeps its checkpoints in dir.
func startTrainingWith(t *testing.T, dir, script string, flags ...string) *trainingJob {
	cmd := execute(t, "ddp", append(flags, "-x", scriptVariable+"="+script)...)
	require.NoError(t, os.Symlink(dir, filepath.Join(cmd.Dir, "checkpoints")))
	return startJob(t, cmd)
}

// startJob starts cmd, which may run any program.
func startJob(t *testing.T, cmd *exec.Cmd) *trainingJob {
	output, err := cmd.StdoutPipe()
	require.NoError(t, err)
	cmd.Stderr = cmd.Stdout
	require.NoError(t, cmd.Start())
	return &trainingJob{t: t, cmd: cmd, lines: bufio.NewScanner(output)}
}

// await reads the output until it contains text n times.
func (j *trainingJob) await(text string, n int) {
	for strings.Count(j.output, text) < n {
		require.True(j.t, j.lines.Scan(), "no %q in:\n%s", text, j.output)
		j.output += j.lines.Text() + "\n"
	}
}

// create creates a file for which the ranks are waiting.
func (j *trainingJob) create(name string) {
	require.NoError(j.t, os.WriteFile(filepath.Join(j.cmd.Dir, name), nil, 0o600))
}

// finish checks the exit status, and how often the output contains each key of counts.
func (j *trainingJob) finish(status int, counts map[string]int) {
	for j.lines.Scan() {
		j.output += j.lines.Text() + "\n"
	}
	_ = j.cmd.Wait() // the status is read from ProcessState

	assert.Equal(j.t, status, j.cmd.ProcessState.ExitCode(), j.output)
	for text, n := range counts {
		assert.Equal(j.t, n, strings.Count(j.output, text), "%q in:\n%s", text, j.output)
	}
}

// Parts of a job's output.
const (
	refusal   = "a restart would not help"
	fromStart = "training from step 0\n"
)

func TestRunRefusedReplacement(t *testing.T) {
	t.Parallel()
	for action, reason := range map[string]string{
		"shape":   "[rank 1] ddp: step 0: ",
		"setting": "the running group has",
		"abort":   "this is another program",
		"panic":   "[rank 1] panic: ",
	} {
		t.Run(action, func(t *testing.T) {
			t.Parallel()
			j := startTraining(t, "1.1=die 1.2="+action, "-np", "3", "--restarts", "3")
			j.await(refusal, 1)
			j.create("proceed")
			j.finish(cli.OK, map[string]int{reason: 1, "restarting": 1, "finished with 2 ranks": 2})
		})
	}
}

func TestRunRefusedSpare(t *testing.T) {
	t.Parallel()
	j := startTraining(t, "2.1=abort", "-np", "2", "--spares", "1", "--restarts", "3")
	j.await(refusal, 1)
	j.create("proceed")
	j.finish(cli.OK, map[string]int{"restarting": 0, "finished with 2 ranks": 2})
}

func TestRunRefusedRankReturns(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, hosts := range []string{"localhost:3", "a:2,b"} {
		t.Run(hosts, func(t *testing.T) {
			t.Parallel()
			flags := newFakeHosts(t, "").flags(hosts, "--restarts", "3")
			j := startTraining(t, "0.1=doomed 2.1=doomed 1.1=die 1.2=shape", flags...)
			j.await(refusal, 1)

			// The replacement of the first doomed rank must not join the second, which would cost a restart.
			j.create("hold")
			j.create("proceed")
			j.await("rank 1 starts again", 1)
			j.create("resume")
			j.finish(cli.OK, map[string]int{refusal: 1, "restarting": 3, fromStart: 3, "finished with 3 ranks": 3})
		})
	}
}

func TestRunRefusalBelowMinSize(t *testing.T) {
	testenv.NeedTimed(t) // the ranks must also start within the timeout
	j := startTraining(t, "1.1=die 1.2=shape", "-np", "2", "--restarts", "1", "-x", "RINGO_MIN_SIZE=2", "-x", "RINGO_JOIN_TIMEOUT=2s")
	j.finish(cli.Failed, map[string]int{refusal: 1, "root cause: rank 0": 1})
	assert.Contains(t, j.output, "1 remain after waiting 2s for replacements, but MinSize (RINGO_MIN_SIZE) is 2")
}

func TestRunRestartsAllRanks(t *testing.T) {
	t.Parallel()
	j := startTraining(t, "0.1=doomed 1.1=doomed 2.1=doomed", "-np", "3", "--restarts", "3")
	j.await("saved", 3)
	j.create("hold")
	j.create("proceed")
	j.await("restarting", 3)
	j.create("resume")
	j.finish(cli.OK, map[string]int{fromStart: 3, "finished with 3 ranks": 3})
}

// The last ranks with the state die while they are passing it to a replacement, which costs one more restart.
func TestRunRestartsAfterLosingState(t *testing.T) {
	t.Parallel()
	j := startTraining(t, "0.1=doomed 2.1=doomed 1.1=die 1.2=stall", "-np", "3", "--restarts", "4")
	j.await("about to receive the state", 1)
	j.create("hold")
	j.create("proceed")
	j.await("restarting", 3)
	j.create("resume")
	j.finish(cli.OK, map[string]int{"the training state are gone": 1, "restarting": 4, fromStart: 3, "finished with 3 ranks": 3})
}

// Unlike a killed rank, the survivor closes its group, so the store takes the run for finished.
func TestRunRestartsBelowMinSize(t *testing.T) {
	testenv.NeedTimed(t) // the ranks must also start within the timeout
	j := startTraining(t, "1.1=die 1.2=shape", "-np", "2", "--restarts", "2", "-x", "RINGO_MIN_SIZE=2", "-x", "RINGO_JOIN_TIMEOUT=2s")
	j.await("rank 1 starts again", 1)
	j.create("proceed")
	j.finish(cli.OK, map[string]int{refusal: 1, fromStart: 2, "finished with 2 ranks": 2})
}

// trainToEnd runs a job of one rank, which writes a checkpoint to dir.
func trainToEnd(t *testing.T, dir string) {
	j := startTrainingWith(t, dir, "", "-np", "1")
	j.create("proceed")
	j.finish(cli.OK, map[string]int{"finished with": 1})
}

// A second job writes to the directory while the first one is held up. The first one must fail, and must neither
// load nor hide the checkpoints of the second.
func TestRunTwoJobsInOneDirectory(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		ranks    int
		script   string
		heldUp   string // each rank causes this output
		restarts int
	}{
		"running":                {2, "0.1=pause 1.1=pause", "saved", 0},
		"running alone":          {1, "0.1=pause", "saved", 0},
		"killed":                 {2, "0.1=die 1.1=die 0.2=late 1.2=late", "restarting", 2},
		"killed before any save": {1, "0.1=crash 0.2=late", "restarting", 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := testenv.TempDir(t)
			first := startTrainingWith(t, dir, test.script, "-np", strconv.Itoa(test.ranks), "--restarts", "5")
			first.await(test.heldUp, test.ranks)

			trainToEnd(t, dir)
			want, err := filepath.Glob(filepath.Join(dir, "*.zip"))
			require.NoError(t, err)

			first.create("resume")
			first.finish(cli.Failed, map[string]int{
				"another job uses the checkpoint directory": test.ranks,
				refusal:         test.ranks,
				"restarting":    test.restarts,
				"finished with": 0,
			})

			got, err := filepath.Glob(filepath.Join(dir, "*.zip"))
			require.NoError(t, err)
			assert.Equal(t, want, got)
		})
	}
}

// The checkpoint is that of another job, but it was there when this one first started.
func TestRunRestartsSecondLaunchBeforeItsFirstSave(t *testing.T) {
	t.Parallel()
	dir := testenv.TempDir(t)
	trainToEnd(t, dir)

	second := startTrainingWith(t, dir, "0.1=crash 0.2=die", "-np", "1", "--restarts", "2")
	second.await("restarting", 2)
	second.create("proceed")
	second.finish(cli.OK, map[string]int{fromStart: 0, "finished with 1 ranks": 1})
}
