package auth

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/standin"
)

// A hello consists of the magic, the version, the protocol's name padded with zeros, the mode, and
// 15 reserved bytes.
const (
	magic              = "RNGO"
	version       byte = 2
	versionOffset      = len(magic)
	prefixSize         = versionOffset + 1
	protocolSize       = 32
	modeOffset         = prefixSize + protocolSize
	helloSize          = modeOffset + 16 // the same in all versions, so that they can report each other
)

// A mode is a kind of credentials.
type mode byte

const (
	openMode mode = iota
	tokenMode
	certificateMode
)

func (m mode) String() string {
	switch m {
	case openMode:
		return "no token (RINGO_INSECURE)"
	case tokenMode:
		return "a token"
	case certificateMode:
		return "certificates"
	}
	return "unknown credentials"
}

func (c *Config) mode() mode {
	switch {
	case c.TLS != TLSFiles{}:
		return certificateMode
	case len(c.Token) > 0:
		return tokenMode
	}
	return openMode
}

// hello is the first message that each side sends.
type hello struct {
	protocol string
	mode     mode
}

func (c *Config) hello() hello { return hello{c.Protocol, c.mode()} }

// service returns the protocol without its version.
func (h hello) service() string {
	name, _, _ := strings.Cut(h.protocol, " v")
	return name
}

func (h hello) write(w io.Writer) error {
	var b [helloSize]byte
	copy(b[:], magic)
	b[versionOffset] = version
	copy(b[prefixSize:modeOffset], h.protocol)
	b[modeOffset] = byte(h.mode)

	if _, err := w.Write(b[:]); err != nil {
		return fmt.Errorf("auth: sending hello: %w", err)
	}
	return nil
}

// readHello reads the peer's hello. It validates the magic and version before waiting for the rest.
func readHello(r io.Reader) (hello, error) {
	var b [helloSize]byte
	if n, err := io.ReadFull(r, b[:prefixSize]); err != nil {
		return hello{}, shortHelloError(b[:n], err)
	}
	if string(b[:len(magic)]) != magic {
		return hello{}, fmt.Errorf("%w: received %q", ErrProtocol, b[:prefixSize])
	}
	if v := b[versionOffset]; v != version {
		return hello{}, &VersionError{Local: fmt.Sprint("handshake v", version), Remote: fmt.Sprint("handshake v", v)}
	}

	if _, err := io.ReadFull(r, b[prefixSize:]); err != nil {
		return hello{}, fmt.Errorf("auth: reading hello: %w", err)
	}
	protocol := bytes.TrimRight(b[prefixSize:modeOffset], "\x00")
	return hello{protocol: string(protocol), mode: mode(b[modeOffset])}, nil
}

// readServerHello is like readHello, but also recognizes the answer of a stand-in.
func readServerHello(r io.Reader) (hello, error) {
	var first [1]byte
	if _, err := io.ReadFull(r, first[:]); err != nil {
		return hello{}, shortHelloError(nil, err)
	}

	// A foreign service may begin with the same byte, but sends more than that.
	if first[0] == standin.Sign {
		if _, err := io.ReadFull(r, make([]byte, 1)); err != nil {
			return hello{}, extension.ErrBusy
		}
		return hello{}, fmt.Errorf("%w: received %q", ErrProtocol, first)
	}
	return readHello(io.MultiReader(bytes.NewReader(first[:]), r))
}

// shortHelloError returns the error for a hello that ends before its version: ErrProtocol if the
// received bytes do not match the magic, and the I/O error otherwise.
func shortHelloError(got []byte, err error) error {
	if !bytes.HasPrefix([]byte(magic), got) {
		return fmt.Errorf("%w: received %q", ErrProtocol, got)
	}
	return fmt.Errorf("auth: no hello from peer: %w", err)
}
