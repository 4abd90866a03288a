// Package ctxerr reports why a context is done.
package ctxerr

import (
	"context"
	"errors"
)

// Of returns an error that prints as context.Cause(ctx) and matches both it and ctx.Err(). It returns
// nil if ctx is not done.
func Of(ctx context.Context) error {
	err, cause := ctx.Err(), context.Cause(ctx)
	if err == nil {
		return nil
	}
	if errors.Is(cause, err) {
		return cause
	}
	return &causeError{cause, err}
}

type causeError struct{ cause, err error }

func (e *causeError) Error() string   { return e.cause.Error() }
func (e *causeError) Unwrap() []error { return []error{e.cause, e.err} }
