package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

// outcome combines a rank's exit state with its report.
type outcome struct {
	ranks.Outcome
	report rankReport
}

// jobResult derives arbench's diagnostics and exit status from the outcomes of all ranks.
type jobResult struct {
	outcomes    []outcome
	interrupted func() bool // reports whether arbench received a signal
	endless     bool        // the job runs until interrupted (-N 0)
}

// stoppedCleanly reports whether an unbounded run was interrupted and all ranks exited with status
// 0.
func (j *jobResult) stoppedCleanly() bool {
	return j.endless && j.interrupted() && !slices.ContainsFunc(j.outcomes, func(o outcome) bool { return o.Status != cli.OK })
}

// status returns arbench's exit status.
func (j *jobResult) status() int {
	worst := cli.OK
	for _, o := range j.outcomes {
		switch {
		case o.report.Usage:
			return cli.Usage
		case o.Status != 0:
			worst = cli.Failed
		}
	}
	if j.interrupted() && !j.stoppedCleanly() {
		worst = cli.Failed
	}
	return worst
}

// print writes one line per failure. Ranks killed by a signal come first, as the likely root cause,
// followed by the distinct reported errors and then any unexplained exits.
func (j *jobResult) print(w io.Writer) {
	for _, line := range j.lines() {
		fmt.Fprintf(w, "arbench: %s\n", line)
	}
}

func (j *jobResult) lines() []string {
	if j.stoppedCleanly() {
		return nil
	}
	if j.interrupted() {
		return []string{"interrupted"}
	}
	for _, o := range j.outcomes {
		if o.report.Usage {
			return []string{o.report.Error}
		}
		if o.Signal == syscall.SIGPIPE { // as in arbench | head
			return []string{"standard output was closed (broken pipe)"}
		}
	}
	return slices.Concat(j.describeKilled(), j.describeReported(), j.describeUnexplained())
}

// describeKilled describes the ranks killed by a signal that arbench did not send.
func (j *jobResult) describeKilled() (lines []string) {
	for _, o := range j.outcomes {
		if o.Signal == 0 || o.Stopped {
			continue
		}
		line := fmt.Sprintf("rank %d (pid %d) %s", o.Rank, o.PID, o.Describe())
		if op := j.failedOperation(); op != "" {
			line += " during " + op
		}
		lines = append(lines, line)
	}
	return lines
}

// failedOperation returns the first failed collective that any rank reported, or "".
func (j *jobResult) failedOperation() string {
	for _, o := range j.outcomes {
		if o.report.During != "" {
			return o.report.During
		}
	}
	return ""
}

// describeReported returns one line per distinct reported error.
func (j *jobResult) describeReported() (lines []string) {
	var texts []string
	ranksByError := map[string][]int{}
	for _, o := range j.outcomes {
		if text := o.report.Error; text != "" {
			if ranksByError[text] == nil {
				texts = append(texts, text)
			}
			ranksByError[text] = append(ranksByError[text], o.Rank)
		}
	}
	for _, text := range texts {
		lines = append(lines, fmt.Sprintf("%s: %s", formatRanks(ranksByError[text]), text))
	}
	return lines
}

// describeUnexplained describes the ranks that failed without reporting an error.
func (j *jobResult) describeUnexplained() (lines []string) {
	for _, o := range j.outcomes {
		switch {
		case o.report.Error != "":
		case o.Stopped && o.Status != 0:
			lines = append(lines, fmt.Sprintf("rank %d (pid %d) did not exit and was terminated", o.Rank, o.PID))
		case o.Status > 0:
			lines = append(lines,
				fmt.Sprintf("rank %d (pid %d) exited with status %d without reporting an error", o.Rank, o.PID, o.Status))
		}
	}
	return lines
}

// formatRanks returns a phrase such as "rank 2" or "ranks 0, 1 and 3".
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
