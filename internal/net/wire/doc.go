// Package wire encodes and decodes the messages that ranks exchange: the frame header of the stream
// transports, the hello that opens a connection, the fingerprint that starts a collective, and the notices of
// the control channel. All but the notices have a fixed size. All are little-endian and are validated when
// parsed. See docs/internals/wire.md for the layouts.
package wire

import "errors"

// Version is the protocol version. It is not negotiated: peers with another version are rejected.
// Increment it whenever the format or the meaning of anything that ranks exchange changes, also in other
// packages.
const Version = 28

// ErrMalformed is wrapped by all parse errors.
var ErrMalformed = errors.New("malformed message")
