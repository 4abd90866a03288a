package auth

import (
	"crypto/hmac"
	"errors"
	"fmt"
	"io"
)

// Status codes in the server's final message.
const (
	statusAccepted byte = 1
	statusRejected byte = 2
)

// Client runs the client side of the handshake on rw, which must be unused. protocol names the
// protocol that follows the handshake (1 to 32 bytes, such as "ringo store v1"). An empty token is
// valid but gives no protection.
//
// Client returns ErrToken, ErrProtocol, a *VersionError or an I/O error. It does not read past the
// handshake. The caller is responsible for setting a deadline.
func Client(rw io.ReadWriter, protocol string, token []byte) error {
	local, err := newHello(protocol)
	if err != nil {
		return err
	}
	if err := local.write(rw); err != nil {
		return fmt.Errorf("auth: sending hello: %w", err)
	}
	remote, err := readHello(rw)
	if err != nil {
		return err
	}
	if remote.protocol != local.protocol {
		return &VersionError{Local: local.name(), Remote: remote.name()}
	}
	mac := computeMAC(token, clientRole, local, remote)
	if _, err := rw.Write(mac[:]); err != nil {
		return fmt.Errorf("auth: sending MAC: %w", err)
	}
	return readResult(rw, computeMAC(token, serverRole, local, remote))
}

// readResult reads the server's status and verifies its MAC against want.
func readResult(r io.Reader, want [macSize]byte) error {
	var b [1 + macSize]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return fmt.Errorf("auth: reading result: %w", err)
	}
	if b[0] != statusAccepted || !hmac.Equal(b[1:], want[:]) {
		return ErrToken
	}
	return nil
}

// Server runs the server side of the handshake on rw; see Client. It detects a foreign protocol
// within five bytes. A version or token mismatch is also reported to the client.
func Server(rw io.ReadWriter, protocol string, token []byte) error {
	local, err := newHello(protocol)
	if err != nil {
		return err
	}
	remote, err := readHello(rw)
	if other := new(VersionError); errors.As(err, &other) {
		// Closing with unread data would reset the connection and discard the reply.
		io.CopyN(io.Discard, rw, int64(helloSize-preambleSize))
		local.write(rw) // best effort
	}
	if err != nil {
		return err
	}
	if err := local.write(rw); err != nil {
		return fmt.Errorf("auth: sending hello: %w", err)
	}
	if remote.protocol != local.protocol {
		return &VersionError{Local: local.name(), Remote: remote.name()}
	}
	var mac [macSize]byte
	if _, err := io.ReadFull(rw, mac[:]); err != nil {
		return fmt.Errorf("auth: reading MAC: %w", err)
	}
	want := computeMAC(token, clientRole, remote, local)
	if !hmac.Equal(mac[:], want[:]) {
		rw.Write(encodeResult(statusRejected, [macSize]byte{})) // best effort
		return ErrToken
	}
	if _, err := rw.Write(encodeResult(statusAccepted, computeMAC(token, serverRole, remote, local))); err != nil {
		return fmt.Errorf("auth: sending result: %w", err)
	}
	return nil
}

// encodeResult encodes the server's final message.
func encodeResult(status byte, mac [macSize]byte) []byte {
	return append([]byte{status}, mac[:]...)
}
