package cli

import (
	"errors"
	"fmt"
	"os"
)

// Exit statuses.
const (
	OK     = 0 // success
	Failed = 1 // runtime error or failed check
	Usage  = 2 // invalid command line or environment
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

// Status is an error that carries only an exit status. Commands return it after printing their own
// diagnostics.
type Status int

func (s Status) Error() string { return fmt.Sprintf("exit status %d", int(s)) }

// StatusOf returns the exit status for err.
func StatusOf(err error) int {
	var usage *UsageError
	switch {
	case err == nil:
		return OK
	case errors.As(err, &usage):
		return Usage
	}
	return Failed
}

// WriteErr returns the error of a Write or Fprint call and discards the byte count.
func WriteErr(_ int, err error) error { return err }

// UsageError reports an invalid command line or environment. Its exit status is Usage.
type UsageError struct{ error }

func (e *UsageError) Unwrap() error { return e.error }

// Usagef returns a UsageError formatted like fmt.Errorf.
func Usagef(format string, args ...any) error {
	return &UsageError{fmt.Errorf(format, args...)}
}
