package auth

import (
	"crypto/hmac"
	"errors"
	"fmt"
	"io"
)

// The server's verdict on the client's proof.
const (
	statusAccepted byte = 1
	statusRejected byte = 2
)

// Client runs the dialling end of the exchange on rw. Nothing may have been
// read or written before it, and on success both ends stand at the first byte
// of the protocol that purpose names (1 to 32 bytes, as in "ringo store v1").
// An empty token is a token like any other and keeps nobody out.
//
// It answers ErrToken, ErrStranger, *VersionError, or what rw answered. It sets
// no deadline: the caller does, on the connection.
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
		return fmt.Errorf("auth: sending proof: %w", err)
	}
	return readResult(rw, computeMAC(token, serverRole, local, remote))
}

// readResult reads the server's status and proof, and compares it with want.
func readResult(r io.Reader, want [macSize]byte) error {
	var b [1 + macSize]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return fmt.Errorf("auth: waiting for the verdict: %w", err)
	}
	if b[0] != statusAccepted || !hmac.Equal(b[1:], want[:]) {
		return ErrToken
	}
	return nil
}

// Server runs the accepting end of the exchange on rw; see Client. It answers
// ErrStranger after at most five bytes that do not belong here. To a client of
// another version and to one with another token it says so before it returns.
func Server(rw io.ReadWriter, protocol string, token []byte) error {
	local, err := newHello(protocol)
	if err != nil {
		return err
	}
	remote, err := readHello(rw)
	if other := new(VersionError); errors.As(err, &other) {
		io.CopyN(io.Discard, rw, int64(helloSize-preambleSize)) // what is left unread would cost the client our answer
		local.write(rw)                                         // best effort, like any refusal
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
		return fmt.Errorf("auth: waiting for the proof: %w", err)
	}
	want := computeMAC(token, clientRole, remote, local)
	if !hmac.Equal(mac[:], want[:]) {
		rw.Write(encodeResult(statusRejected, [macSize]byte{})) // best effort: the refusal stands either way
		return ErrToken
	}
	if _, err := rw.Write(encodeResult(statusAccepted, computeMAC(token, serverRole, remote, local))); err != nil {
		return fmt.Errorf("auth: sending the verdict: %w", err)
	}
	return nil
}

// encodeResult lays out the server's last message.
func encodeResult(status byte, mac [macSize]byte) []byte {
	return append([]byte{status}, mac[:]...)
}
