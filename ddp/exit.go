package ddp

import (
	"errors"
	"fmt"
	"os"

	"github.com/ringo-ccl/ringo/internal/control/leasedir"
)

// StatusStopped is the exit status of a rank whose job has stopped on request and has work left. It keeps
// a script such as "train && publish" from continuing, but Ringo's launchers do not take it for a failure.
// Its value, 75, is EX_TEMPFAIL of sysexits.h.
const StatusStopped = leasedir.StatusStopped

// Exit ends the process with the status for err, the result of training:
//
//   - 0 for nil, and for [ErrLeft] and [ErrFinished], since the job does not need this process.
//   - [StatusStopped] for [ErrStopped]. Return that error after [Job.Checkpoint] has succeeded.
//   - 1 for any other error.
//
// Unless the status is 0, it prints err to standard error. For [ErrStopped], it prints only the step and
// the reason. Deferred functions do not run, so call it last:
//
//	func main() { ddp.Exit(run()) }
func Exit(err error) {
	status := exitStatus(err)
	if status == StatusStopped {
		err = stopReason(err)
	}
	if status != 0 {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(status) //nolint:forbidigo // the program calls Exit for this purpose
}

// stopReason returns the innermost error that wraps ErrStopped. Outer messages often describe the stop as a failure.
func stopReason(err error) error {
	for {
		inner := errors.Unwrap(err)
		innerWrapsStop := errors.Is(errors.Unwrap(inner), ErrStopped)
		if !innerWrapsStop {
			return err
		}
		err = inner
	}
}

func exitStatus(err error) int {
	switch {
	case errors.Is(err, ErrStopped):
		return StatusStopped
	case err == nil, errors.Is(err, ErrLeft), errors.Is(err, ErrFinished):
		return 0
	default:
		return 1
	}
}
