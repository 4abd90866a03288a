package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestReplacementOutlastsJoinTimeout(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for scenario, want := range map[string]string{"busy-grow": "finished with 2 ranks", "busy-finish": "finished with 1 ranks"} {
		t.Run(scenario, func(t *testing.T) {
			hereAndOverSSH(t, func(t *testing.T, where []string) {
				cmd := execute(t, scenario, append(where, "-np", "2", "--restarts", "1")...)
				cmd.Env = append(cmd.Env, "RINGO_TEST_TIMEOUT="+cmdtest.Timeout(2*time.Second).String())
				r := cmdtest.Run(t, cmd)
				assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
				assert.Contains(t, r.Stdout, "[rank 0] "+want)
			})
		})
	}
}

func TestExcludedRankIsReplaced(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, scenario := range []string{"replace-stuck", "replace-frozen"} {
		t.Run(scenario, func(t *testing.T) {
			hereAndOverSSH(t, func(t *testing.T, where []string) {
				cmd := execute(t, scenario, append(where, "-np", "3", "--restarts", "1", "--grace", "1h")...)
				cmd.Env = append(cmd.Env, "RINGO_PEER_TIMEOUT="+cmdtest.Timeout(2*time.Second).String())
				r := cmdtest.Run(t, cmd)
				assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
				assert.Equal(t, 3, strings.Count(r.Stdout, "finished with 3 ranks"), r.Stdout)
				assert.Regexp(t, `rank 1 .* was excluded from the job and killed .* restarting \(1 of 1\)`, r.Stderr)
			})
		})
	}
}

// TestExcludedRankIsRootCause has no replacement for a rank without which the others cannot go on.
func TestExcludedRankIsRootCause(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	r := cmdtest.Run(t, execute(t, "replace-stuck", "-np", "3", "--grace", "0s"))
	assert.Equal(t, exitKilled, r.Status)
	assert.Regexp(t, `root cause: rank 1 .* was excluded from the job and killed`, r.Stderr)
}

// TestWhichExcludedRanksAreKilled runs scripts in which rank 0 reports that the member x is evicted.
func TestWhichExcludedRanksAreKilled(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const prelude = `
applied() { report "applied \"\" \"$1\""; }
evict() { member 1 2; await in-1-1; report 'evicted "" "x"'; lost 1; member 2 1; }
work() { sleep 6; }
`
	tests := []struct {
		name, flags, cases string
		kills, status      int
	}{
		{"not the replacement", "--restarts 2", `0) evict; await_exit 1+;; 1) applied x; member 1 2; sleep 600;; 1+) applied y; work;;`, 1, 0},
		{"job can finish", "", `0) evict; work;; 1) applied x; member 1 2; sleep 600;;`, 0, 0},
		{"keep going", "--keep-going", `0) evict; work;; 1) applied x; member 1 2; sleep 600;;`, 0, 0},
		{"spare", "--spares 1", `0) evict; work;; 1) applied x; member 1 2; sleep 600;; 2) sleep 600;;`, 0, 0},
		{"may return to MinSize", "--keep-going", `0) evict; report changing 2; work;; 1) applied x; member 1 2; sleep 600;;`, 0, 0},
		{"members have failed", "--spares 1", `0) evict; exit 3;; 1) applied x; member 1 2; sleep 600;; 2) sleep 600;;`, 1, 3},
		{"has joined again", "--restarts 1", `0) evict; work;; 1) applied x; applied y; member 1 2; sleep 600;;`, 0, 0},
		{"will join again", "--restarts 1", `0) evict; work;; 1) applied x; report rejoins true; member 1 2; sleep 600;;`, 0, 0},
	}

	// The jobs run at the same time, since they do nothing but wait.
	var jobs []*cmdtest.Process
	for _, test := range tests {
		script := scriptedRank + prelude + "case $process in " + test.cases + " esac"
		args := slices.Concat([]string{"run", "-np", "2"}, strings.Fields(test.flags), []string{"sh", "-c", script})
		jobs = append(jobs, cmdtest.Start(t, binary.Command(t, args...)))
	}
	for i, test := range tests {
		assert.Equal(t, test.status, jobs[i].Wait(t, time.Minute), "%s: %s", test.name, jobs[i].Stderr)
		assert.Equal(t, test.kills, strings.Count(jobs[i].Stderr.String(), "and killed after"), "%s: %s", test.name, jobs[i].Stderr)
	}
}

// TestSlowJoinerIsNotKilled has a replacement that the job evicts because it is still loading its data.
func TestSlowJoinerIsNotKilled(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	j := startTraining(t, "1.1=die 1.2=load", "-np", "2", "--restarts", "3")
	j.await("admitted joining ranks", 2)
	j.create("proceed")
	j.finish(0, map[string]int{"restarting": 1, "finished with 2 ranks": 2})
	assert.Contains(t, j.output, "a joining rank is not ready")
}

func TestFrozenJoinerIsReplaced(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	checkJoinerIsReplaced(t, "freeze")
}

func TestStuckJoinerIsReplaced(t *testing.T) {
	testenv.NeedTimed(t) // the ranks must also start within the timeout
	checkJoinerIsReplaced(t, "stall", "-x", "RINGO_JOIN_TIMEOUT=2s")
}

// checkJoinerIsReplaced runs a job whose first replacement takes the given action, and never receives the state.
func checkJoinerIsReplaced(t *testing.T, action string, flags ...string) {
	j := startTraining(t, "1.1=die 1.2="+action, append(flags, "-np", "2", "--restarts", "2")...)
	j.await("admitted joining ranks", 2)
	j.create("proceed")
	j.finish(0, map[string]int{"was excluded from the job and killed": 1, "finished with 2 ranks": 2})
}
