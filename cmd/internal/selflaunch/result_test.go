package selflaunch

import (
	"slices"
	"syscall"
	"testing"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

func TestJobResult(t *testing.T) {
	lost := report{Error: "rank 2 (a): peer lost", During: "allreduce #7"}
	survivor := func(rank int) outcome { return outcome{ranks.Outcome{Rank: rank, Status: 1}, lost} }
	misuse := outcome{ranks.Outcome{Status: 2}, report{Error: "no", Usage: true}}

	// These ranks exit without a report.
	stopped := outcome{Outcome: ranks.Outcome{Rank: 1, PID: 5, Status: -1, Signal: syscall.SIGKILL, Stopped: true}}
	crashed := outcome{Outcome: ranks.Outcome{Rank: 2, PID: 9, Status: -1, Signal: syscall.SIGSEGV}}
	brokenPipe := outcome{Outcome: ranks.Outcome{PID: 5, Status: -1, Signal: syscall.SIGPIPE}}
	panicked := outcome{Outcome: ranks.Outcome{Rank: 1, PID: 5, Status: 2}}

	cases := map[string]struct {
		outcomes    []outcome
		interrupted bool
		status      int
		lines       []string
	}{
		"success": {outcomes: make([]outcome, 2), status: cli.OK},
		"broken pipe": {
			outcomes: []outcome{brokenPipe, survivor(1)},
			status:   cli.Failed,
			lines:    []string{"standard output was closed (broken pipe)"},
		},
		"killed": {
			outcomes: []outcome{survivor(0), survivor(1), crashed, survivor(3)},
			status:   cli.Failed,
			lines: []string{
				"rank 2 (pid 9) was killed by signal 11 (segmentation fault) during allreduce #7",
				"ranks 0, 1, 3: rank 2 (a): peer lost",
			},
		},
		"usage error": {
			outcomes: []outcome{misuse, stopped},
			status:   cli.Usage,
			lines:    []string{"no"},
		},
		"stuck": {
			outcomes: []outcome{survivor(0), stopped},
			status:   cli.Failed,
			lines:    []string{"rank 0: rank 2 (a): peer lost", "rank 1 (pid 5) did not exit and was terminated"},
		},
		"panic": {
			outcomes: []outcome{{}, panicked},
			status:   cli.Failed,
			lines:    []string{"rank 1 (pid 5) exited with status 2 without reporting an error"},
		},
		"interrupted": {
			outcomes:    []outcome{survivor(0)},
			interrupted: true,
			status:      cli.Failed,
			lines:       []string{"interrupted"},
		},
	}

	for name, c := range cases {
		r := result{outcomes: c.outcomes, interrupted: c.interrupted}
		if got := r.lines(); !slices.Equal(got, c.lines) || r.status() != c.status {
			t.Errorf("%s: status %d, %q\nwant %d, %q", name, r.status(), got, c.status, c.lines)
		}
	}
}
