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

// execReporter shows what the ranks of an execution print, and says which failed.
type execReporter struct {
	*execOptions
	printer   ranks.Printer
	writers   []*ranks.LineWriter // by rank: the last process's
	restarted int
	first     *ranks.Outcome // to fail for good
	last      []string       // that it printed
}

// output is where rank prints.
func (t *execReporter) output(rank int) (stdout, stderr io.Writer) {
	out, err := t.printer.Rank(ranks.Destination{To: os.Stdout, Label: t.labelFor(rank, os.Stdout)}, ranks.Destination{To: os.Stderr, Label: t.labelFor(rank, os.Stderr)})
	t.writers[rank] = out
	return out, err
}

// labelFor is what stands before the lines of rank in to, in colour on a terminal.
func (t *execReporter) labelFor(rank int, to *os.File) string {
	if !t.label {
		return ""
	}
	label := fmt.Sprintf("[rank %*d]", len(fmt.Sprint(t.ranks-1)), rank)
	if term.IsTerminal(int(to.Fd())) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb" {
		colors := []int{36, 33, 32, 35, 34, 96, 93, 92, 95, 94} // all but red
		label = fmt.Sprintf("\x1b[%dm%s\x1b[0m", colors[rank%len(colors)], label)
	}
	return label + " "
}

// onExit tells at once of the first rank that failed, and of each that does not end the others.
func (t *execReporter) onExit(o ranks.Outcome, again bool) bool {
	if !o.Failed() || o.Stopped {
		return true
	}
	reported := t.first != nil && !t.keepGoing
	if !again && (t.first == nil || o.Signal == syscall.SIGKILL && t.first.Signal == 0) { // which no other rank's failure leads to
		t.first, t.last = &o, t.writers[o.Rank].Last()
	}
	if reported {
		return true
	}
	var then string
	switch {
	case again:
		t.restarted++
		then = fmt.Sprintf("; it is started again (%d of %d)", t.restarted, t.restarts)
	case t.ranks == 1:
	case t.keepGoing:
		then = "; the others go on"
	default:
		then = fmt.Sprintf("; the others have %v to end", t.grace)
	}
	t.logf("%s after %v%s", describeExit(o), o.Elapsed.Round(10*time.Millisecond), then)
	return true
}

func describeExit(o ranks.Outcome) string {
	return fmt.Sprintf("rank %d (pid %d) %s", o.Rank, o.PID, o.Describe())
}

// finish says what is left to say, the cause of all last, and returns the exit status.
func (t *execReporter) finish(outcomes []ranks.Outcome) int {
	if t.first == nil { // all well, or a signal came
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
	case t.ranks == 1: // it is said already
	case len(t.last) == 0:
		t.logf("the cause: %s", describeExit(*t.first))
	default:
		t.logf("the cause: %s; the last that it printed:\n  %s", describeExit(*t.first), strings.Join(t.last, "\n  "))
	}
	return t.first.ExitCode()
}

// reportOtherFailures says how the ranks failed that were not the first: those that did alike, in one line.
func (t *execReporter) reportOtherFailures(outcomes []ranks.Outcome) {
	var kinds []string
	by := map[string][]int{}
	for _, o := range outcomes {
		if !o.Failed() || o.Rank == t.first.Rank {
			continue
		}
		how := o.Describe()
		if o.Stopped {
			how = "did not end and had to be stopped"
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
