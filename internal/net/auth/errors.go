package auth

import (
	"errors"
	"fmt"
)

// Authentication errors returned by Client and Server. Test for them with errors.Is.
var (
	// ErrToken indicates that the two sides have different tokens or kinds of credentials.
	ErrToken = errors.New("authentication failed: peer has a different job token or user key " +
		"(set RINGO_TOKEN to the same secret for all ranks and the store, " +
		"or run them as one user with the same ~/.ringo.key on all hosts)")
	// ErrCertificate indicates that either side did not accept the other's certificate.
	ErrCertificate = errors.New("authentication failed: invalid certificate")
	// ErrProtocol indicates that the peer is not Ringo, for example a port scanner.
	ErrProtocol = errors.New("peer does not speak this protocol")
	// ErrOtherService indicates that the peer is another part of Ringo, such as a store instead of a transport.
	// It wraps ErrProtocol. A server need not log it, because it also occurs in correct setups. A client tries
	// all addresses of its server, and an address such as 127.0.0.1 can lead to a different host, on which
	// another service of Ringo happens to use the same port.
	ErrOtherService = fmt.Errorf("%w: the port belongs to another service of Ringo", ErrProtocol)
)

// IsRejection reports whether err means that the peer is Ringo, but has other credentials or another
// version.
func IsRejection(err error) bool {
	return errors.Is(err, ErrToken) || errors.Is(err, ErrCertificate) || errors.As(err, new(*VersionError))
}

// VersionError indicates that the two sides use different versions of a protocol.
type VersionError struct {
	Local, Remote string // for example "ringo store v1"
}

// Error returns a message with both versions.
func (e *VersionError) Error() string {
	return fmt.Sprintf("protocol mismatch: local %q, remote %q; use the same release on all ranks", e.Local, e.Remote)
}
