package auth

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
)

// Config configures one side of a connection. Without a token and certificates, connections are neither
// authenticated nor encrypted.
type Config struct {
	// Protocol is the name and version of the application protocol, such as "ringo store v5". It has at most 32 bytes.
	Protocol string
	Token    []byte
	TLS      TLSFiles
	// TrustedPath lets a connection continue without encryption after both sides have been authenticated. That
	// happens if both sides have the same value and it is not empty. The server must then be the first to send
	// data. If the client sent first, the server's TLS layer could consume those bytes while it reads the
	// client's last handshake message.
	TrustedPath string
}

// A Conn is an encrypted connection.
type Conn struct {
	*tls.Conn
	carrier *carrier
}

// A carrier is the connection underneath TLS. Its I/O can be redirected.
type carrier struct {
	net.Conn
	rw io.ReadWriter
}

func (c *carrier) Read(b []byte) (int, error)  { return c.rw.Read(b) }
func (c *carrier) Write(b []byte) (int, error) { return c.rw.Write(b) }

// Close closes the underlying connection. It omits TLS's closing alert, which can block; Ringo's
// protocols detect truncation themselves.
func (c *Conn) Close() error { return c.carrier.Close() }

// NetConn returns the underlying connection.
func (c *Conn) NetConn() net.Conn { return c.carrier.Conn }

// Redirect makes c read and write its records through rw. c must be idle.
func (c *Conn) Redirect(rw io.ReadWriter) { c.carrier.rw = rw }

// Client runs the client side of the handshake on an unused connection, and returns either nc or a
// [*Conn]. The caller sets a deadline, and closes nc after an error; see [IsRejection]. The error is
// extension.ErrBusy if the stand-in of the server's process has answered; see package standin.
func Client(nc net.Conn, c Config) (net.Conn, error) {
	if err := c.hello().write(nc); err != nil {
		return nil, err
	}
	remote, err := readServerHello(nc)
	if err != nil {
		return nil, err
	}
	return c.secure(nc, remote, clientRole)
}

// Server is like [Client] for the server side. It reads the client's hello from first, which is nc or a
// wrapper of it, and detects a foreign protocol within five bytes.
func Server(nc net.Conn, first io.Reader, c Config) (net.Conn, error) {
	remote, err := readHello(first)
	if errors.As(err, new(*VersionError)) {
		// Reply anyway, so that the client can name both versions too. Read the rest of its hello
		// first: closing with unread data would reset the connection and discard the reply.
		io.CopyN(io.Discard, first, int64(helloSize-prefixSize))
		c.hello().write(nc) // best effort
	}
	if err != nil {
		return nil, err
	}

	if err := c.hello().write(nc); err != nil {
		return nil, err
	}
	return c.secure(nc, remote, serverRole)
}

type role string

const (
	clientRole role = "client"
	serverRole role = "server"
)

// secure continues the handshake after the hellos.
func (c *Config) secure(nc net.Conn, remote hello, r role) (net.Conn, error) {
	local := c.hello()
	switch {
	case remote.service() != local.service():
		return nil, fmt.Errorf("%w: local %q, remote %q", ErrOtherService, local.protocol, remote.protocol)
	case remote.protocol != local.protocol:
		return nil, &VersionError{Local: local.protocol, Remote: remote.protocol}
	case remote.mode != local.mode:
		return nil, fmt.Errorf("this process has %v, but its peer has %v: %w", local.mode, remote.mode, ErrToken)
	case local.mode == openMode:
		return nc, nil
	}

	config, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	conn := &Conn{carrier: &carrier{Conn: nc, rw: nc}}
	if r == clientRole {
		conn.Conn = tls.Client(conn.carrier, config)
	} else {
		conn.Conn = tls.Server(conn.carrier, config)
	}

	samePath, err := c.confirm(conn, r)
	if err != nil {
		return nil, c.explain(err)
	}
	if samePath && c.TrustedPath != "" { // both sides continue without encryption
		return nc, nil
	}
	return conn, nil
}

// confirm runs the TLS handshake and exchanges confirmations. It reports whether the peer has the
// same TrustedPath.
func (c *Config) confirm(conn *Conn, r role) (samePath bool, err error) {
	if err := conn.Handshake(); err != nil {
		return false, err
	}

	// Both sides can compute both confirmations, provided that they have the same token.
	fromServer, serverErr := c.confirmation(conn, serverRole)
	fromClient, clientErr := c.confirmation(conn, clientRole)
	if err := errors.Join(serverErr, clientErr); err != nil {
		return false, err
	}
	own, want := fromServer, fromClient
	if r == clientRole {
		own, want = fromClient, fromServer
	}

	// A client saves a round trip by not waiting for the server's confirmation. It must wait in two cases. If the
	// connection continues without encryption, its TLS layer could otherwise consume the server's first unencrypted
	// bytes. And a server that rejects its certificate would close with unread data, which can discard the reason.
	// With a token, the client has already seen that the server has the same key.
	sendsFirst := r == serverRole || (c.TrustedPath == "" && c.mode() == tokenMode)
	got, err := exchangeConfirmations(conn, own, sendsFirst)
	if err != nil {
		return false, err
	}
	if subtle.ConstantTimeCompare(got[:bindingSize], want[:bindingSize]) != 1 {
		return false, ErrToken
	}
	return bytes.Equal(got[bindingSize:], want[bindingSize:]), nil
}

// exchangeConfirmations sends own and returns the peer's confirmation. Receiving the server's
// confirmation also tells the client that the server has accepted the client's certificate. The client
// sends its own even if the server's is wrong, so that the server can also report that the tokens differ.
func exchangeConfirmations(conn *Conn, own []byte, sendsFirst bool) ([]byte, error) {
	if sendsFirst {
		if _, err := conn.Write(own); err != nil {
			return nil, err
		}
	}
	theirs := make([]byte, len(own))
	if _, err := io.ReadFull(conn, theirs); err != nil {
		return nil, err
	}
	if !sendsFirst {
		if _, err := conn.Write(own); err != nil {
			return nil, err
		}
	}
	return theirs, nil
}

// bindingSize is the length of the keying material at the start of a confirmation.
const bindingSize = 32

// confirmation returns keying material exported for the sender, the protocol and the token (RFC 8446,
// section 7.5), followed by a hash of TrustedPath.
func (c *Config) confirmation(conn *Conn, sender role) ([]byte, error) {
	state := conn.ConnectionState()
	label := fmt.Sprint("EXPERIMENTAL ", c.Protocol, " ", sender) // RFC 5705's prefix for private use
	binding, err := state.ExportKeyingMaterial(label, c.secret(), bindingSize)
	if err != nil {
		return nil, err
	}
	pathHash := sha256.Sum256([]byte(c.TrustedPath))
	return append(binding, pathHash[:]...), nil
}

// explain translates an error of the TLS handshake.
func (c *Config) explain(err error) error {
	switch {
	case IsRejection(err):
		return err
	case rejectedRecord(err):
		return fmt.Errorf("authentication failed: the TLS handshake was replayed or modified: %w", err)
	case !peerRejectedCertificate(err):
		return fmt.Errorf("TLS handshake: %w", err)
	case c.mode() == tokenMode: // the certificate is derived from the token
		return ErrToken
	}
	return fmt.Errorf("%w: the peer rejected %s (%w); check its expiry and the peer's RINGO_TLS_CA", ErrCertificate, c.TLS.Cert, err)
}

// crypto/tls reports an alert as a net.OpError with one of these values of Op.
const (
	alertSent     = "local error"
	alertReceived = "remote error"
)

// peerRejectedCertificate reports whether err is the peer's bad_certificate alert.
func peerRejectedCertificate(err error) bool {
	const badCertificate = tls.AlertError(42)
	op, ok := errors.AsType[*net.OpError](err)
	if !ok || op.Op != alertReceived {
		return false
	}
	return op.Err.Error() == badCertificate.Error() // op.Err has an unexported type
}

// IsTampering reports whether err, from a read or write on a [Conn], means that a record failed TLS's
// integrity checks at either end. After the handshake, a peer has no other reason to send an alert.
func IsTampering(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == alertReceived {
		return true
	}
	return rejectedRecord(err)
}

// rejectedRecord reports whether err means that this end has rejected one of the peer's records.
func rejectedRecord(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == alertSent {
		return true
	}
	return errors.As(err, new(tls.RecordHeaderError))
}
