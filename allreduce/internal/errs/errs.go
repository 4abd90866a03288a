// Package errs defines the errors that package allreduce shares with its components.
package errs

import (
	"errors"
	"fmt"
)

// ErrInvalid is exported as allreduce.ErrInvalid.
var ErrInvalid = errors.New("invalid argument")

// Invalidf is like fmt.Errorf, but the result wraps ErrInvalid.
func Invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrInvalid, fmt.Errorf(format, args...))
}
