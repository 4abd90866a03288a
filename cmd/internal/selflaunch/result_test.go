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
	stopped := outcome{ranks.Outcome{Rank: 1, PID: 5, Status: -1, Signal: syscall.SIGKILL, Stopped: true}, report{}}
	misuse := outcome{ranks.Outcome{Status: 2}, report{Error: "no", Usage: true}}
	crashed := outcome{ranks.Outcome{Rank: 2, PID: 9, Status: -1, Signal: syscall.SIGSEGV}, report{}}
	cases := map[string]struct {
		outcomes []outcome
		status   int
		lines    []string
	}{
		"success": {make([]outcome, 2), 0, nil},
		"broken pipe": {[]outcome{{ranks.Outcome{PID: 5, Status: -1, Signal: syscall.SIGPIPE}, report{}}, survivor(1)},
			1, []string{
				"standard output was closed (broken pipe)",
			}},
		"killed": {[]outcome{survivor(0), survivor(1), crashed, survivor(3)}, 1, []string{
			"rank 2 (pid 9) was killed by signal 11 (segmentation fault) during allreduce #7",
			"ranks 0, 1 and 3: rank 2 (a): peer lost"}},
		"usage error": {[]outcome{misuse, stopped}, 2, []string{"no"}},
		"stuck": {[]outcome{survivor(0), stopped}, 1, []string{
			"rank 0: rank 2 (a): peer lost",
			"rank 1 (pid 5) did not exit and was terminated"}},
		"panic": {[]outcome{{}, {ranks.Outcome{Rank: 1, PID: 5, Status: 2}, report{}}}, 1, []string{
			"rank 1 (pid 5) exited with status 2 without reporting an error"}},
	}
	for name, c := range cases {
		j := result{outcomes: c.outcomes}
		if got := j.lines(); !slices.Equal(got, c.lines) || j.status() != c.status {
			t.Errorf("%s: status %d, %q\nwant %d, %q", name, j.status(), got, c.status, c.lines)
		}
	}
	j := result{outcomes: []outcome{survivor(0)}, interrupted: true}
	if got := j.lines(); len(got) != 1 || got[0] != "interrupted" || j.status() != cli.Failed {
		t.Errorf("interrupted: status %d, %q", j.status(), got)
	}
}
