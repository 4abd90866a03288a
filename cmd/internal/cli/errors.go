package cli

import (
	"errors"
	"fmt"
	"os"
)

// The exit status.
const (
	OK     = 0 // all went well
	Failed = 1 // something went wrong, or is not as it should be
	Usage  = 2 // the command line or the environment makes no sense
)

// Finish prints err, if any, as one line and returns the exit status.
func Finish(program string, err error) int {
	var status Status
	switch {
	case err == nil:
		return OK
	case errors.As(err, &status):
		return int(status)
	}
	fmt.Fprintf(os.Stderr, "%s: %v\n", program, err)
	return StatusOf(err)
}

// Status is the exit status of a run that has printed its errors.
type Status int

func (s Status) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

// StatusOf is the exit status for err.
func StatusOf(err error) int {
	var u *UsageError
	switch {
	case err == nil:
		return OK
	case errors.As(err, &u):
		return Usage
	}
	return Failed
}

// WriteErr drops the count that print functions return.
func WriteErr(_ int, err error) error { return err }

// UsageError says what makes no sense and how to fix it.
type UsageError struct{ error }

func (e *UsageError) Unwrap() error { return e.error }

// Usagef makes a UsageError.
func Usagef(format string, args ...any) error {
	return &UsageError{fmt.Errorf(format, args...)}
}
