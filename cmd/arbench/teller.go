package main

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// execReporter labels the output of ranks launched by "arbench exec" and reports their failures.
type execReporter struct {
	*execOptions
	printer   ranks.Printer
	writers   []*ranks.LineWriter // output of each rank's latest process
	restarted int
	first     *ranks.Outcome // root cause: the first failure without a restart
	last      []string       // last output lines of that rank
}

// output returns the writers for a new process of rank.
func (t *execReporter) output(rank int) (stdout, stderr io.Writer) {
	out, err := t.printer.Rank(ranks.Destination{To: os.Stdout, Label: t.labelFor(rank, os.Stdout)}, ranks.Destination{To: os.Stderr, Label: t.labelFor(rank, os.Stderr)})
	t.writers[rank] = out
	return out, err
}

// labelFor returns the line prefix for rank, colored if to is a terminal.
func (t *execReporter) labelFor(rank int, to *os.File) string {
	if !t.label {
		return ""
	}
	label := fmt.Sprintf("[rank %*d]", len(fmt.Sprint(t.ranks-1)), rank)
	if term.IsTerminal(int(to.Fd())) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" {
		colors := []int{36, 33, 32, 35, 34, 96, 93, 92, 95, 94} // ANSI colors except red
		label = fmt.Sprintf("\x1b[%dm%s\x1b[0m", colors[rank%len(colors)], label)
	}
	return label + " "
}

// onExit immediately reports the first failure and every failure that the job survives.
func (t *execReporter) onExit(o ranks.Outcome, again bool) bool {
	if !o.Failed() || o.Stopped {
		return true
	}
	reported := t.first != nil && !t.keepGoing
	// Prefer SIGKILL as the root cause, since it cannot result from another rank's failure.
	if !again && (t.first == nil || o.Signal == syscall.SIGKILL && t.first.Signal == 0) {
		t.first, t.last = &o, t.writers[o.Rank].Last()
	}
	if reported {
		return true
	}
	var then string
	switch {
	case again:
		t.restarted++
		then = fmt.Sprintf("; restarting (%d of %d)", t.restarted, t.restarts)
	case t.ranks == 1:
	case t.keepGoing:
		then = "; the other ranks keep running"
	default:
		then = fmt.Sprintf("; waiting %v for the other ranks to exit", t.grace)
	}
	t.logf("%s after %v%s", describeExit(o), o.Elapsed.Round(10*time.Millisecond), then)
	return true
}

func describeExit(o ranks.Outcome) string {
	return fmt.Sprintf("rank %d (pid %d) %s", o.Rank, o.PID, o.Describe())
}

// finish prints a summary of the failures, ending with the root cause, and returns the exit status.
func (t *execReporter) finish(outcomes []ranks.Outcome) int {
	if t.first == nil { // success, or stopped by a signal
		for _, o := range outcomes {
			if o.Failed() {
				return o.ExitCode()
			}
		}
		return cli.OK
	}
	if t.keepGoing && slices.ContainsFunc(outcomes, func(o ranks.Outcome) bool { return !o.Failed() }) {
		return cli.OK
	}
	t.reportOtherFailures(outcomes)
	switch {
	case t.ranks == 1: // already reported by onExit
	case len(t.last) == 0:
		t.logf("root cause: %s", describeExit(*t.first))
	default:
		t.logf("root cause: %s; last output:\n  %s", describeExit(*t.first), strings.Join(t.last, "\n  "))
	}
	return t.first.ExitCode()
}

// reportOtherFailures reports the failures other than the root cause, grouped by exit reason.
func (t *execReporter) reportOtherFailures(outcomes []ranks.Outcome) {
	var kinds []string
	by := map[string][]int{}
	for _, o := range outcomes {
		if !o.Failed() || o.Rank == t.first.Rank {
			continue
		}
		how := o.Describe()
		if o.Stopped {
			how = "did not exit and had to be terminated"
		}
		if by[how] == nil {
			kinds = append(kinds, how)
		}
		by[how] = append(by[how], o.Rank)
	}
	for _, how := range kinds {
		t.logf("%s %s", formatRanks(by[how]), how)
	}
}

func (t *execReporter) logf(format string, args ...any) {
	t.printer.Print(os.Stderr, fmt.Appendf(nil, "arbench: "+format+"\n", args...))
}
