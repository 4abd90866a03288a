package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestRunNamesEarlyExit runs real jobs in which rank 0 exits with status 0, and rank 1 does not succeed.
func TestRunNamesEarlyExit(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const (
		early     = `rank 0 \(.*\) exited with status 0 while rank \d still needed it`
		ownReason = `rank 1 \(.*\) exited with status 1`
	)
	type job struct {
		mode, flags, rootCause string
		remote                 bool
	}
	tests := []job{
		{mode: "before Join", flags: "--grace 0s", rootCause: early},
		{mode: "before Join", flags: "--grace 0s --spares 1 --restarts 1", rootCause: early, remote: true},
		{mode: "before another Join", flags: "--grace 0s", rootCause: early},
		{mode: "before Shrink", flags: "--grace 0s --keep-going -x RINGO_MIN_SIZE=2", rootCause: early},
		{mode: "without Close", rootCause: early},
		{mode: "without Close", flags: "--restarts 1", rootCause: early, remote: true},
		{mode: "after Close", rootCause: early},
		{mode: "before Recv", rootCause: early},
		{mode: "before Wait", rootCause: early},
		{mode: "finished", rootCause: ownReason},
		{mode: "handled", rootCause: ownReason},
	}
	if testenv.Timed() { // rank 1 must reach the store within its timeout
		tests = append(tests, job{mode: "before Join", flags: "--grace 1h -x RINGO_JOIN_TIMEOUT=2s", rootCause: early})
	}

	for _, test := range tests {
		t.Run(test.mode+" "+test.flags, func(t *testing.T) {
			t.Parallel()
			flags := strings.Fields("-np 2 " + test.flags)
			if test.remote {
				flags = newFakeHosts(t, "").flags("a:3", flags...)
			}
			cmd := execute(t, "early-exit", flags...)
			cmd.Env = append(cmd.Env, exitVariable+"="+test.mode, "RINGO_JOIN_TIMEOUT=1h")

			r := cmdtest.Run(t, cmd)
			assert.Equal(t, cli.Failed, r.Status, "%s%s", r.Stdout, r.Stderr)
			assert.Regexp(t, "ringo: root cause: "+test.rootCause, r.Stderr, r.Stdout)
		})
	}
}

func TestTrainingEndsAfterEarlyExit(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	job := startTraining(t, "1.1=quit", "-np", "2", "--grace", "0s", "-x", "RINGO_MIN_SIZE=2", "-x", "RINGO_JOIN_TIMEOUT=1h")
	job.finish(cli.Failed, map[string]int{"root cause: rank 1 ": 1, "while rank 0 still needed it": 1})
}

// TestRunWithRenumberedRanks has a wrapper form a group of ranks 1 and 2. Its rank 0 is not the launcher's, which
// has exited.
func TestRunWithRenumberedRanks(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const wrapper = `
		case $RINGO_RANK in 0) exit;; 2) sleep 3;; esac # longer than the launcher would take to stop rank 1
		RINGO_RANK=$((RINGO_RANK - 1)) RINGO_WORLD_SIZE=2 RINGO_LOCAL_RANK= RINGO_LOCAL_WORLD_SIZE= exec "$0"`
	cmd := binary.Command(t, "run", "-np", "3", "--grace", "0s", "sh", "-c", wrapper, os.Args[0])
	cmd.Env = append(cmd.Env, scenarioVariable+"=sum")

	r := cmdtest.Run(t, cmd)
	assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
}
