// Package ctxerr reports why a context is done.
package ctxerr

import (
	"context"
	"errors"
	"fmt"
)

// Of returns an error that prints as context.Cause(ctx) and matches both it and ctx.Err(). It returns
// nil if ctx is not done.
func Of(ctx context.Context) error {
	err := ctx.Err()
	if err == nil {
		return nil
	}

	cause := context.Cause(ctx)
	if errors.Is(cause, err) {
		return cause
	}
	return &causeError{cause: cause, err: err}
}

// IsDeadline reports whether the deadline of ctx has expired and err is the resulting error.
func IsDeadline(ctx context.Context, err error) bool {
	if !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return false
	}
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Cause(ctx))
}

// Wrap returns an error that matches err, which must not be nil, and Of(ctx) if ctx is done. It is for
// calls in which cancellation can surface as an unrelated error.
func Wrap(ctx context.Context, err error) error {
	done := Of(ctx)
	switch {
	case done == nil:
		return err
	case errors.Is(err, context.Cause(ctx)): // a prefix would only repeat the cause
		return Attach(ctx, err)
	}
	return fmt.Errorf("%w: %w", done, err)
}

// Attach returns an error that prints as err, which must not be nil. It matches err, and Of(ctx) if ctx
// is done.
func Attach(ctx context.Context, err error) error {
	done := Of(ctx)
	if done == nil {
		return err
	}
	return &causeError{cause: err, err: done}
}

// causeError prints as cause alone, but matches both cause and err.
type causeError struct{ cause, err error }

func (e *causeError) Error() string   { return e.cause.Error() }
func (e *causeError) Unwrap() []error { return []error{e.cause, e.err} }
