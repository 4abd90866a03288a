package selflaunch

import (
	"fmt"
	"slices"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// outcome combines a rank's exit state with its report.
type outcome struct {
	ranks.Outcome
	report report
}

// result derives the command's diagnostics and exit status from the outcomes of all ranks.
type result struct {
	outcomes    []outcome
	interrupted bool // the command received a signal
	endless     bool // the job runs until interrupted
}

// stoppedCleanly reports whether an endless job was interrupted and all ranks exited with status 0.
func (r *result) stoppedCleanly() bool {
	anyFailed := slices.ContainsFunc(r.outcomes, func(o outcome) bool { return o.Failed() })
	return r.endless && r.interrupted && !anyFailed
}

// status returns the command's exit status.
func (r *result) status() int {
	worst := cli.OK
	for _, o := range r.outcomes {
		switch {
		case o.report.Usage:
			return cli.Usage
		case o.Status != 0:
			worst = cli.Failed
		}
	}
	if r.interrupted && !r.stoppedCleanly() {
		worst = cli.Failed
	}
	return worst
}

// lines returns one line per failure. Ranks killed by a signal come first, as the likely root cause,
// followed by the distinct reported errors and then any unexplained exits. An interrupt, a usage
// error or a broken pipe explains all failures, and is then the only line.
func (r *result) lines() []string {
	if r.stoppedCleanly() {
		return nil
	}
	if r.interrupted {
		return []string{"interrupted"}
	}
	for _, o := range r.outcomes {
		if o.report.Usage {
			return []string{o.report.Error}
		}
		if o.Signal == syscall.SIGPIPE { // as in arbench | head
			return []string{"standard output was closed (broken pipe)"}
		}
	}
	return slices.Concat(r.describeKilled(), r.describeReported(), r.describeUnexplained())
}

// describeKilled describes the ranks killed by a signal that the parent did not send.
func (r *result) describeKilled() (lines []string) {
	for _, o := range r.outcomes {
		if o.Signal == 0 || o.Stopped {
			continue
		}
		line := fmt.Sprintf("rank %d (pid %d) %s", o.Rank, o.PID, o.Describe())
		if op := r.failedOperation(); op != "" {
			line += " during " + op
		}
		lines = append(lines, line)
	}
	return lines
}

// failedOperation returns the first failed collective that any rank reported, or "".
func (r *result) failedOperation() string {
	for _, o := range r.outcomes {
		if o.report.During != "" {
			return o.report.During
		}
	}
	return ""
}

// describeReported returns one line per distinct reported error.
func (r *result) describeReported() (lines []string) {
	var texts []string
	ranksByError := map[string][]int{}
	for _, o := range r.outcomes {
		if text := o.report.Error; text != "" {
			if ranksByError[text] == nil {
				texts = append(texts, text)
			}
			ranksByError[text] = append(ranksByError[text], o.Rank)
		}
	}
	for _, text := range texts {
		lines = append(lines, fmt.Sprintf("%s: %s", ranklist.Phrase(ranksByError[text]), text))
	}
	return lines
}

// describeUnexplained describes the ranks that failed without reporting an error.
func (r *result) describeUnexplained() (lines []string) {
	for _, o := range r.outcomes {
		switch {
		case o.report.Error != "": // see describeReported
		case o.Stopped:
			lines = append(lines, fmt.Sprintf("rank %d (pid %d) did not exit and was terminated", o.Rank, o.PID))
		case o.Status > 0: // not -1, which describeKilled covers
			lines = append(lines,
				fmt.Sprintf("rank %d (pid %d) exited with status %d without reporting an error", o.Rank, o.PID, o.Status))
		}
	}
	return lines
}
