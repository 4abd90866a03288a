package errs

import (
	"context"
	"errors"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

// AttachContext returns the error of a call that has failed with err. If ctx is done, the result also matches ctx.Err()
// and context.Cause(ctx).
//
// The cause of ctx may be the error of another call, as it is with errgroup.WithContext. Suppose that one
// goroutine of rank 0 gets an ErrTimeout that names rank 2, and that this error cancels a barrier in a second
// goroutine. The error of the barrier names rank 0, because rank 0 has canceled it. If that error also matched
// ErrTimeout, the program would take rank 0 for the straggler and exclude it. For such a cause,
// errors.Is(result, cause) is therefore true, but the result does not match the errors that the cause wraps,
// such as ErrTimeout.
func AttachContext(ctx context.Context, err error) error {
	cause := context.Cause(ctx)
	if _, isOfAnotherCall := errors.AsType[*RankError](cause); !isOfAnotherCall {
		return ctxerr.Attach(ctx, err)
	}
	return &canceledError{err: err, ctxErr: ctx.Err(), cause: cause}
}

// A canceledError is the error of a call whose context has ended with the error of another call as its cause.
type canceledError struct{ err, ctxErr, cause error }

func (e *canceledError) Error() string   { return e.err.Error() }
func (e *canceledError) Unwrap() []error { return []error{e.err, e.ctxErr} }

// Is reports whether target is the cause. It avoids ==, which panics if the type of the cause is not comparable.
func (e *canceledError) Is(target error) bool { return errors.Is(target, e.cause) }
