package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/ranks"
	"github.com/ringo-ccl/ringo/cmd/internal/cli"
)

// outcome is how a rank ended.
type outcome struct {
	ranks.Outcome
	report rankReport
}

// jobResult turns how the ranks ended into what the user reads.
type jobResult struct {
	outcomes    []outcome
	interrupted func() bool // by a signal to arbench
	endless     bool        // until such a signal
}

// stoppedCleanly reports whether a run without an end was ended, and all ranks ended well.
func (v *jobResult) stoppedCleanly() bool {
	return v.endless && v.interrupted() && !slices.ContainsFunc(v.outcomes, func(o outcome) bool { return o.Status != cli.OK })
}

// status is arbench's exit status.
func (v *jobResult) status() int {
	worst := cli.OK
	for _, o := range v.outcomes {
		switch {
		case o.report.Usage:
			return cli.Usage
		case o.Status != 0:
			worst = cli.Failed
		}
	}
	if v.interrupted() && !v.stoppedCleanly() {
		worst = cli.Failed
	}
	return worst
}

// print writes a line about each failure: what was killed from outside first,
// since that is why the others failed, then what the ranks reported, equal
// reports as one line, then the rest.
func (v *jobResult) print(w io.Writer) {
	for _, line := range v.lines() {
		fmt.Fprintf(w, "arbench: %s\n", line)
	}
}

func (v *jobResult) lines() []string {
	if v.stoppedCleanly() {
		return nil
	}
	if v.interrupted() {
		return []string{"interrupted"}
	}
	for _, o := range v.outcomes {
		if o.report.Usage {
			return []string{o.report.Error}
		}
		if o.Signal == syscall.SIGPIPE { // as in arbench | head
			return []string{"standard output was closed before all was printed"}
		}
	}
	return slices.Concat(v.killed(), v.reported(), v.unexplained())
}

// killed tells about ranks that a signal from outside ended.
func (v *jobResult) killed() (lines []string) {
	for _, o := range v.outcomes {
		if o.Signal == 0 || o.Stopped {
			continue
		}
		line := fmt.Sprintf("rank %d (pid %d) %s", o.Rank, o.PID, o.Describe())
		if during := v.during(); during != "" {
			line += " during " + during
		}
		lines = append(lines, line)
	}
	return lines
}

// during is the collective that failed, as the first rank that knows it says.
func (v *jobResult) during() string {
	for _, o := range v.outcomes {
		if o.report.During != "" {
			return o.report.During
		}
	}
	return ""
}

// reported gives each distinct report one line.
func (v *jobResult) reported() (lines []string) {
	var texts []string
	of := map[string][]int{}
	for _, o := range v.outcomes {
		if text := o.report.Error; text != "" {
			if of[text] == nil {
				texts = append(texts, text)
			}
			of[text] = append(of[text], o.Rank)
		}
	}
	for _, text := range texts {
		lines = append(lines, fmt.Sprintf("%s: %s", formatRanks(of[text]), text))
	}
	return lines
}

// unexplained tells about ranks that failed and did not say why.
func (v *jobResult) unexplained() (lines []string) {
	for _, o := range v.outcomes {
		switch {
		case o.report.Error != "":
		case o.Stopped && o.Status != 0:
			lines = append(lines, fmt.Sprintf("rank %d (pid %d) did not end by itself and was stopped", o.Rank, o.PID))
		case o.Status > 0:
			lines = append(lines, fmt.Sprintf("rank %d (pid %d) ended with status %d and did not say why", o.Rank, o.PID, o.Status))
		}
	}
	return lines
}

// formatRanks writes "rank 2" or "ranks 0, 1 and 3".
func formatRanks(ranks []int) string {
	if len(ranks) == 1 {
		return fmt.Sprintf("rank %d", ranks[0])
	}
	var names []string
	for _, r := range ranks {
		names = append(names, fmt.Sprint(r))
	}
	last := len(names) - 1
	return "ranks " + strings.Join(names[:last], ", ") + " and " + names[last]
}
