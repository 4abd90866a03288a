package auth

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
)

const (
	magic             = "RNGO"
	version      byte = 1
	protocolSize      = 32
	preambleSize      = len(magic) + 1
	helloSize         = preambleSize + protocolSize + nonceSize
)

// hello is the first message each end sends.
type hello struct {
	protocol [protocolSize]byte // padded with zeros
	nonce    [nonceSize]byte
}

// newHello returns a hello with a random nonce.
func newHello(protocol string) (*hello, error) {
	if protocol == "" || len(protocol) > protocolSize {
		return nil, fmt.Errorf("auth: protocol name %q: want 1 to %d bytes", protocol, protocolSize)
	}
	h := new(hello)
	copy(h.protocol[:], protocol)
	rand.Read(h.nonce[:])
	return h, nil
}

func (h *hello) write(w io.Writer) error {
	var b [helloSize]byte
	n := copy(b[:], magic)
	b[n] = version
	n++
	n += copy(b[n:], h.protocol[:])
	copy(b[n:], h.nonce[:])
	_, err := w.Write(b[:])
	return err
}

// readHello reads the peer's hello. It validates the preamble before waiting for the rest.
func readHello(r io.Reader) (*hello, error) {
	var b [helloSize]byte
	if n, err := io.ReadFull(r, b[:preambleSize]); err != nil {
		return nil, shortHelloError(b[:n], err)
	}
	if string(b[:len(magic)]) != magic {
		return nil, fmt.Errorf("%w: received %q", ErrProtocol, b[:preambleSize])
	}
	if v := b[len(magic)]; v != version {
		return nil, &VersionError{Local: fmt.Sprint("handshake v", version), Remote: fmt.Sprint("handshake v", v)}
	}
	if _, err := io.ReadFull(r, b[preambleSize:]); err != nil {
		return nil, fmt.Errorf("auth: reading hello: %w", err)
	}
	h := new(hello)
	n := preambleSize + copy(h.protocol[:], b[preambleSize:])
	copy(h.nonce[:], b[n:])
	return h, nil
}

// shortHelloError returns the error for an incomplete preamble: ErrProtocol if the received bytes
// do not match the magic, and the I/O error otherwise.
func shortHelloError(got []byte, err error) error {
	if !bytes.HasPrefix([]byte(magic), got) {
		return fmt.Errorf("%w: received %q", ErrProtocol, got)
	}
	return fmt.Errorf("auth: no hello from peer: %w", err)
}

// name returns the protocol name without padding.
func (h *hello) name() string {
	return string(bytes.TrimRight(h.protocol[:], "\x00"))
}
