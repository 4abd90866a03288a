package rendezvous

import (
	"errors"
	"io"
	"syscall"
)

// LostError describes how the connection to a store was lost. It matches [ErrLost].
type LostError struct {
	// Exited is true if the server's kernel closed the connection, which means that the process
	// exited. Otherwise the server may still be alive.
	Exited bool
	// Dropped is true if the server declared this client failed and continues without it.
	Dropped bool
	Reason  string // human-readable
}

// Error returns a message that includes the reason.
func (e *LostError) Error() string { return ErrLost.Error() + ": " + e.Reason }

// Is reports whether target is [ErrLost].
func (e *LostError) Is(target error) bool { return target == ErrLost }

// isPeerClosed reports whether err means that the peer closed or reset the connection.
func isPeerClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
