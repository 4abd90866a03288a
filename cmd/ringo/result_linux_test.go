package main

import (
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// scriptedRank defines the commands with which a shell script imitates a rank. The script's cases are
// labeled with the launch rank, followed by a plus sign in a replacement.
const scriptedRank = `
member() { echo "member $1 $1 $2" >>"$RINGO_NOTIFY_FILE"; : >"in-$1-$RINGO_RANK"; } # GENERATION SIZE
awaited() { echo "awaited $1" >>"$RINGO_NOTIFY_FILE"; } # RANK; precedes member
lost() { echo "lost $1" >>"$RINGO_NOTIFY_FILE"; } # RANK; precedes member
finished() { echo finished >>"$RINGO_NOTIFY_FILE"; }
refused() { echo refused >>"$RINGO_NOTIFY_FILE"; }
report() { echo "$*" >>"$RINGO_NOTIFY_FILE"; } # LINE
await() { for file; do until [ -e "$file" ]; do sleep 0.01; done; done; }
await_exit() { await "pid-$1"; while kill -0 "$(cat "pid-$1")" 2>/dev/null; do sleep 0.01; done; }

process=$RINGO_RANK
if [ -e "pid-$process" ]; then process=$process+; fi
echo $$ >"new-$process"
mv "new-$process" "pid-$process"
`

// TestRunResult checks the exit status of jobs with two ranks that are replaced in various ways.
func TestRunResult(t *testing.T) {
	tests := []struct {
		name, flags, cases string
		status             int
		rootCause          string
		reason             string // for stopping a process
	}{
		{
			name:  "spare takes over",
			flags: "--spares 1",
			cases: `0) member 1 2; kill -9 $$;; 1) member 1 2; member 2 2; await in-2-2;; 2) await_exit 0; member 2 2;;`,
		},
		{
			name:   "spare is still starting",
			flags:  "--spares 1",
			cases:  `0|1) member 1 2;; 2) sleep 600;;`,
			reason: "to rank 2: no member is left to admit",
		},
		{
			name:  "spare is killed",
			flags: "--spares 1",
			cases: `0|1) member 1 2; await_exit 2;; 2) kill -9 $$;;`,
		},
		{
			name:  "replacement is still starting",
			flags: "--restarts 3",
			cases: `0) member 1 2; await pid-1+; member 2 1;; 1) member 1 2; exit 9;; 1+) sleep 600;;`,
		},
		{
			name:  "replacement fails with ErrFinished while a member works on",
			flags: "--restarts 1 --grace 0s",
			cases: `0) member 1 2; member 2 1; await_exit 1+;; 1) member 1 2; exit 9;; 1+) finished; exit 1;;`,
		},
		{
			name:  "spare is refused",
			flags: "--spares 1 --restarts 1",
			cases: `0|1) member 1 2; await_exit 2;; 2) refused; exit 1;; 2+) kill -9 $PPID;;`,
		},
		{
			name:   "member leaves the job to a replacement that is refused",
			flags:  "--restarts 3",
			cases:  `0) member 3 2; await in-3-1;; 1) member 1 2; exit 9;; 1+) member 3 2; refused;;`,
			status: cli.Failed,
		},
		{
			name:      "survivor fails after a refusal, and no restart is left",
			flags:     "--restarts 1",
			cases:     `0) member 2 1; await_exit 1+; exit 5;; 1) member 1 2; exit 9;; 1+) refused; exit 1;;`,
			status:    5,
			rootCause: "rank 0",
		},
		{
			name:  "restart after a rank has left",
			flags: "-np 3 --restarts 1",
			cases: `0) member 1 3;; 1) member 2 2; await_exit 0; exit 9;; 2) member 2 2; await in-3-1; member 3 2;; 1+) member 3 2;;`,
		},
		{
			name:  "former member outlasts the job",
			flags: "--spares 1",
			cases: `0) member 1 2; await_exit 1; await_exit 2; exit 1;; 1|2) member 2 2;;`,
		},
		{
			name:   "lost member is frozen",
			flags:  "--keep-going",
			cases:  `0) await in-1-1; lost 1; member 2 1;; 1) member 1 2; sleep 600;;`,
			reason: "to rank 1: the job has finished without rank 1, which its group had lost",
		},
		{
			name:      "program without the library has no group that could recover",
			flags:     "--keep-going",
			cases:     `0) exit 5;;`,
			status:    5,
			rootCause: "rank 0",
		},
		{
			name:      "member leaves, and fails after the others have finished",
			cases:     `0) member 2 1;; 1) member 1 2; await_exit 0; exit 5;;`,
			status:    5,
			rootCause: "rank 1",
		},
		{
			name:   "member leaves, and is terminated after the others have finished",
			flags:  "--keep-going",
			cases:  `0) member 2 1;; 1) member 1 2; await_exit 0; kill $PPID; sleep 600;;`,
			status: 128 + int(syscall.SIGTERM),
			reason: "rank.* 1: the launcher has received that signal",
		},
		{
			name:      "spare fails without having reported that it is a member",
			flags:     "--spares 1",
			cases:     `0) member 1 2; exit 9;; 1) lost 0; member 2 2;; 2) await_exit 0; await_exit 1; exit 5;;`,
			status:    9,
			rootCause: "rank 0",
		},
		{
			name:      "rank exits with 0 while another needs it",
			cases:     `0) member 1 2; echo bye;; 1) member 1 2; report needed 0; exit 5;;`,
			status:    5,
			rootCause: `rank 0 \(pid \d+\) exited with status 0 while rank 1 still needed it; last output:\n  bye`,
		},
		{
			name:      "rank gives up because of one that has exited with 0",
			flags:     "-np 3",
			cases:     `0) member 1 3; report needed 1; exit 5;; 1) member 1 3; report needed 2;; 2) member 1 3;;`,
			status:    5,
			rootCause: "rank 2 .* while rank 1 still needed it",
		},
		{
			name:      "rank is killed after it has needed another",
			cases:     `0) member 1 2;; 1) member 1 2; report needed 0; kill -9 $$;;`,
			status:    exitKilled,
			rootCause: "rank 1 .* signal 9",
		},
		{
			name:      "rank needed the predecessor of one that exits with 0",
			flags:     "--restarts 1",
			cases:     `0) member 1 2; exit 9;; 0+) ;; 1) member 1 2; report needed 0; await_exit 0+; exit 5;;`,
			status:    5,
			rootCause: "rank 1 .* status 5",
		},
		{
			name:      "members fail and the spare succeeds",
			flags:     "--spares 1",
			cases:     `0|1) member 1 2; exit 5;; 2) finished;;`,
			status:    5,
			rootCause: "exited with status 5",
		},
		{
			name:      "members fail before they join",
			flags:     "--spares 1",
			cases:     `0|1) exit 5;; 2) sleep 600;;`,
			status:    5,
			rootCause: "exited with status 5",
		},
		{
			name:      "member fails after Close and its replacement succeeds",
			flags:     "--restarts 3",
			cases:     `0) member 1 2; echo disk full; exit 5;; 1) member 1 2; await_exit 0+;; 0+) finished;;`,
			status:    5,
			rootCause: `rank 0 .* status 5; last output:\n  disk full`,
		},
		{
			name:      "the rest fail after a rank has left",
			flags:     "--keep-going",
			cases:     `0) member 1 2;; 1) member 2 1; exit 5;;`,
			status:    5,
			rootCause: "rank 1",
		},
		{
			name:      "spare fails after a recovery",
			flags:     "--spares 1",
			cases:     `0) member 1 2; kill -9 $$;; 1) member 2 2; await in-2-2;; 2) member 2 2; await_exit 0; exit 5;;`,
			status:    5,
			rootCause: "rank 2",
		},
		{
			name:  "timeout",
			flags: "-np 3 --grace 0s",
			cases: `0) await in-1-1 in-1-2; awaited 2; member 1 3; exit 5;; 1) member 1 3; sleep 600;;
				2) echo loading; member 1 3; sleep 600;;`,
			status:    5,
			rootCause: `rank 2 \(pid \d+\) kept rank 0 waiting until it timed out; last output:\n  loading`,
		},
		{
			name:      "failure after a recovery from a timeout",
			flags:     "--grace 0s",
			cases:     `0) awaited 1; member 1 2; member 1 2; exit 5;; 1) member 1 2; sleep 600;;`,
			status:    5,
			rootCause: "rank 0 .* status 5",
			reason:    "to rank 1: still running 0s after the job has failed",
		},
		{
			name:      "no restart is left",
			flags:     "--restarts 1",
			cases:     `0) member 1 2; await_exit 1+; member 3 1;; 1) member 1 2; exit 9;; 1+) member 2 2; exit 5;;`,
			status:    5,
			rootCause: "rank 1",
		},
	}

	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			script := scriptedRank + "case $process in " + test.cases + " esac"
			cmd := binary.Command(t, slices.Concat([]string{"run", "-np", "2"}, strings.Fields(test.flags), []string{"sh", "-c", script})...)
			temporary := t.TempDir()
			cmd.Env = append(cmd.Env, "TMPDIR="+temporary)

			r := cmdtest.Run(t, cmd)
			assert.Equal(t, test.status, r.Status, r.Stderr)
			if test.rootCause == "" {
				assert.NotContains(t, r.Stderr, "root cause")
			} else {
				assert.Regexp(t, "root cause: .*"+test.rootCause, r.Stderr)
			}
			if test.reason != "" {
				assert.Regexp(t, `ringo: sent signal 15 \(terminated\) .*`+test.reason, r.Stderr)
			}

			left, err := os.ReadDir(temporary)
			require.NoError(t, err)
			assert.Empty(t, left)
		})
	}
}

// TestRunLeavesProcessesRunning checks jobs that the launcher has no reason to end. In each, one process keeps
// working for longer than the launcher would take to stop it.
func TestRunLeavesProcessesRunning(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	tests := []struct {
		name, flags, cases string
		status             int
	}{
		{
			name:  "admitted spare cannot report",
			flags: "--spares 1",
			cases: `0) member 1 2; exit 9;; 1) lost 0; member 2 2;; 2) await_exit 0; await_exit 1; work;;`,
		},
		{
			name:   "no process can report",
			flags:  "--spares 1",
			cases:  `0) exit 9;; 2) await_exit 0; await_exit 1; work;;`,
			status: 9,
		},
		{
			name:  "program without the library",
			cases: `1) await_exit 0; work;;`,
		},
		{
			name:  "spare exits before the first group forms",
			flags: "--spares 1",
			cases: `0) report joining 2; await_exit 2; work;; 1) await_exit 0;;`,
		},
		{
			name:  "replacement waits to be admitted after another has exited",
			flags: "-np 3 --restarts 2",
			cases: `0) member 1 3; await_exit 1+; work; member 2 1;; 1|2) await in-1-0; member 1 3; exit 9;;
				2+) report joining 3; await_exit 0;;`,
		},
		{
			name:  "spare can take the place",
			flags: "--spares 1",
			cases: `0) member 1 2;; 1) member 1 2; report needed 0; report changing 2; work;; 2) await_exit 1;;`,
		},
	}

	// The jobs run at the same time, since they do nothing but wait.
	const work = "work() { sleep 3; echo saved; }\n"
	var jobs []*cmdtest.Process
	for _, test := range tests {
		script := scriptedRank + work + "case $process in " + test.cases + " esac"
		args := slices.Concat([]string{"run", "-np", "2", "--grace", "0s"}, strings.Fields(test.flags), []string{"sh", "-c", script})
		jobs = append(jobs, cmdtest.Start(t, binary.Command(t, args...)))
	}
	for i, test := range tests {
		assert.Contains(t, jobs[i].ReadRest(), "saved", test.name)
		assert.Equal(t, test.status, jobs[i].Wait(t, time.Minute), "%s: %s", test.name, jobs[i].Stderr)
	}
}

// TestRunSparesSetting checks that the flag adds processes, whereas the variable counts among them.
func TestRunSparesSetting(t *testing.T) {
	testenv.Long(t)
	run := func(variable, flags string) cmdtest.Result {
		const script = `echo $RINGO_WORLD_SIZE $RINGO_SPARES; : >$RINGO_RANK; until [ $(ls | wc -l) = $RINGO_WORLD_SIZE ]; do sleep 0.01; done`
		cmd := binary.Command(t, slices.Concat([]string{"run", "--label=false"}, strings.Fields(flags), []string{"sh", "-c", script})...)
		cmd.Env = append(cmd.Env, "RINGO_SPARES="+variable)
		return cmdtest.Run(t, cmd)
	}

	assert.Equal(t, strings.Repeat("3 1\n", 3), run("", "-np 2 --spares 1").Stdout)
	assert.Equal(t, strings.Repeat("3 1\n", 3), run("1", "-np 3").Stdout)
	assert.Equal(t, strings.Repeat("2 0\n", 2), run("1", "-np 2 --spares 0").Stdout)
	assert.Equal(t, cli.Usage, run("2", "-np 2").Status)
}

// TestRunStopsLateReplacement runs a real job that finishes while a replacement is still starting.
func TestRunStopsLateReplacement(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := cmdtest.Run(t, execute(t, "late-replacement", "-np", "3", "--restarts", "3"))
	assert.Zero(t, r.Status, r.Stderr)
	assert.Equal(t, 2, strings.Count(r.Stdout, "finished with 2 ranks"), r.Stdout)
}

// TestRunSpares runs real jobs in which rank 0 is killed, and a spare or a replacement takes its place.
func TestRunSpares(t *testing.T) {
	testenv.Long(t)
	for _, flags := range []string{"--spares 1", "--spares 2 --restarts 1"} {
		r := cmdtest.Run(t, execute(t, "spare", strings.Fields("-np 3 "+flags)...))
		assert.Zero(t, r.Status, "%s: %s%s", flags, r.Stdout, r.Stderr)
		assert.Equal(t, 3, strings.Count(r.Stdout, "finished with 3 ranks"), "%s: %s", flags, r.Stdout)
	}
}

// TestRunStopsEvictedRank checks that a job does not wait for a process that its members have given up.
func TestRunStopsEvictedRank(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := cmdtest.Run(t, execute(t, "stuck", "-np", "3", "--keep-going"))
	assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
}

// TestRunIgnoresUnusedSpare checks that a spare that fails with ErrFinished is neither restarted nor blamed.
func TestRunIgnoresUnusedSpare(t *testing.T) {
	testenv.Long(t)
	r := cmdtest.Run(t, execute(t, "outlast-spare", "-np", "2", "--spares", "1", "--restarts", "1"))
	assert.Zero(t, r.Status, r.Stderr)
	assert.Equal(t, 1, strings.Count(r.Stdout, "notified that the job has finished: true\n"), r.Stdout)
	assert.NotContains(t, r.Stderr, "ringo: rank 2")
}

func TestRootCauseOfTimeoutInSubgroup(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, scenario := range []string{"grid-hang", "grid-hang-unreported"} {
		t.Run(scenario, func(t *testing.T) {
			t.Parallel()
			cmd := execute(t, scenario, "-np", "4", "--grace", "0s")
			cmd.Env = append(cmd.Env, "RINGO_OP_TIMEOUT="+cmdtest.Timeout(2*time.Second).String())
			r := cmdtest.Run(t, cmd)
			assert.Equal(t, cli.Failed, r.Status)
			assert.Regexp(t, `rank 3 \(.*\): group "column": .*rank 2 waits in barrier #1 in "row" for rank 3`, r.Stdout)
			assert.Regexp(t, `root cause: rank 3 \(pid \d+\) kept rank 0 waiting`, r.Stderr)
		})
	}
}
