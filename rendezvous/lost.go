package rendezvous

import (
	"errors"
	"io"
	"syscall"
)

// LostError says how a store was lost. It is ErrLost.
type LostError struct {
	// Exited says that the server's process has ended, because its kernel says so.
	// Otherwise the server has fallen silent, or has given this client up.
	Exited bool
	// Dropped says that the server goes on without this client, which did not run or
	// did not hear it.
	Dropped bool
	Reason  string // for people
}

// Error says why.
func (e *LostError) Error() string { return ErrLost.Error() + ": " + e.Reason }

// Is says that e is ErrLost.
func (e *LostError) Is(target error) bool { return target == ErrLost }

// isPeerClosed says that a connection's error is how a peer's kernel tells that the
// process ended.
func isPeerClosed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
