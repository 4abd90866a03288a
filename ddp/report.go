package ddp

import (
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/internal/control/progress"
)

// ReportLoss passes the training loss and [Job.Step] to the job's scheduler, such as "ringsim deploy".
// steps is the step at which training will end, or 0 if unknown.
//
// On rank 0, it writes one line to standard output if RINGO_REPORT is 1. Otherwise it does nothing.
// It does not communicate; use [Job.Mean] to average the ranks' losses.
func (j *Job) ReportLoss(loss float64, steps int) {
	if j.rank == 0 {
		j.report(progress.Report{Kind: progress.Loss, Steps: max(steps, 0), Loss: loss})
	}
}

// reportState reports a change between running and stopped. All ranks do so, since any may fail.
func (j *Job) reportState(state string) {
	if state != j.reported {
		j.reported = state
		j.report(progress.Report{Kind: state})
	}
}

func (j *Job) report(r progress.Report) {
	if os.Getenv(progress.Variable) == "1" {
		r.Step = j.step
		fmt.Fprintln(os.Stdout, r)
	}
}
