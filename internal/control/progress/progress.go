// Package progress defines the lines of standard output with which a training job reports to its
// scheduler. Every launcher forwards output, so the job needs no connection to the scheduler.
package progress

import (
	"fmt"
	"strings"
)

// Variable is the environment variable that enables reports.
const Variable = "RINGO_REPORT"

// Kinds of report.
const (
	Running = "running" // the first step has begun, and SIGUSR1 will stop the job
	Loss    = "loss"
	Stopped = "stopped" // the ranks have stopped before completing the job
)

const prefix = "ringo-report: "

// A Report is one line of output.
type Report struct {
	Kind string
	Step int // completed steps
	// Steps is the length of the job, or 0 if unknown. It and Loss are set if Kind is Loss.
	Steps int
	Loss  float64
}

// String returns the line without a newline.
func (r Report) String() string {
	if r.Kind == Loss {
		return fmt.Sprintf("%s%s %g at step %d of %d", prefix, Loss, r.Loss, r.Step, r.Steps)
	}
	return fmt.Sprintf("%s%s at step %d", prefix, r.Kind, r.Step)
}

// Parse returns the report in a line, if it has one. Other text, such as a rank label, may precede it.
func Parse(line string) (r Report, ok bool) {
	_, text, _ := strings.Cut(line, prefix)
	kind, details, _ := strings.Cut(text, " ")
	r.Kind = kind

	var err error
	switch kind {
	case Loss:
		_, err = fmt.Sscanf(details, "%g at step %d of %d", &r.Loss, &r.Step, &r.Steps)
	case Running, Stopped:
		_, err = fmt.Sscanf(details, "at step %d", &r.Step)
	default:
		return r, false
	}
	return r, err == nil && r.Step >= 0 && r.Steps >= 0
}
