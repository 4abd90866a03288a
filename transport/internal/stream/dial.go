//go:build unix

package stream

// This file has the dialer's side of the handshake (docs/internals/wire.md):
//
//	dialer                              other side
//	Authenticate  <--- credentials -->  mux.handshake
//	              <--- socket ID -----
//	SendHello     ---- hello -------->
//	              <--- hello status --  listener.establish, or mux.dispatch to reject
//	Connect       <--- pipe setup --->  listener.establish; only with Config.OpenPipe

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/redial"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// Authenticate performs mutual authentication on nc and returns the connection to use instead, which
// is nc itself for a Unix socket. If socketID is nonzero, it must match the ID that Serve assigned to
// the remote socket; this detects addresses that have been reused or that lead to a different process.
//
// Only ctx bounds the call, since the peer may be starved of CPU. On error, nc is closed.
func (t *Transport) Authenticate(ctx context.Context, nc net.Conn, socketID uint64) (net.Conn, error) {
	var secured net.Conn
	err := withContext(ctx, nc, func() (err error) {
		secured, err = auth.Client(nc, t.security().config(nc))
		if err != nil {
			return err
		}
		return checkSocketID(secured, socketID)
	})
	return secured, err
}

// checkSocketID reads the ID of the remote socket and compares it with want, unless that is 0.
func checkSocketID(nc net.Conn, want uint64) error {
	var id [8]byte
	if err := readFull(nc, id[:]); err != nil {
		return err
	}
	if want != 0 && want != binary.LittleEndian.Uint64(id[:]) {
		return fmt.Errorf("%w: a different process is listening on this address", transport.ErrPeerLost)
	}
	return nil
}

// Connect completes the handshake on the authenticated connection nc and adds it to the transport.
// It takes ownership of nc. dialMore opens further sockets for the connection, and is nil without Config.Backlog.
func (t *Transport) Connect(ctx context.Context, nc net.Conn, peer transport.Peer, dialMore SocketDialer) (transport.Conn, error) {
	status, err := t.exchangeHello(ctx, nc, peer, 0)
	if err != nil {
		return nil, err
	}

	defer nc.Close() // c has a descriptor of its own
	const dialer = true
	c, err := newConn(t, nc, peer, dialer)
	if err != nil {
		return nil, err
	}
	c.first.owesReceipt = status == wire.AcceptedNeedsReceipt
	c.growth.dial = dialMore

	if t.cfg.OpenPipe != nil {
		err := withContext(ctx, nc, func() error { return c.openPipe(nc, dialer) })
		if err != nil {
			c.release(nil)
			return nil, err
		}
	}

	if err := t.addConn(c); err != nil {
		return nil, err
	}
	return c, nil
}

// SendHello identifies this rank to the peer and waits until the peer accepts or rejects the
// connection, or ctx is done. On error, nc is closed.
func (t *Transport) SendHello(ctx context.Context, nc net.Conn, peer transport.Peer) error {
	_, err := t.exchangeHello(ctx, nc, peer, 0)
	return err
}

// exchangeHello is like SendHello for the given slot of the connection, and also returns the peer's reply.
func (t *Transport) exchangeHello(ctx context.Context, nc net.Conn, peer transport.Peer, slot int) (status wire.HelloStatus, err error) {
	err = withContext(ctx, nc, func() (err error) {
		if _, err := nc.Write(t.hello(nc, peer, slot)); err != nil {
			return err
		}
		status, err = readHelloStatus(nc)
		return err
	})
	return status, err
}

// hello returns the encoded hello for a slot of a connection to peer.
func (t *Transport) hello(nc net.Conn, peer transport.Peer, slot int) []byte {
	hello := make([]byte, wire.HelloSize)
	wire.Hello{
		Job:          t.id.Job,
		WorldSize:    uint32(t.id.WorldSize),
		From:         uint32(t.id.Rank),
		To:           uint32(peer.Rank),
		Index:        uint32(peer.Index),
		Slot:         uint8(slot),
		NeedsReceipt: t.needsReceipt(nc),
	}.Put(hello)
	return hello
}

// readHelloStatus returns an error unless the peer accepts the connection.
func readHelloStatus(nc net.Conn) (wire.HelloStatus, error) {
	var b [1]byte
	if err := readFull(nc, b[:]); err != nil {
		return 0, err
	}

	switch status := wire.HelloStatus(b[0]); status {
	case wire.Accepted, wire.AcceptedNeedsReceipt:
		return status, nil
	case wire.ListenerClosed:
		return 0, fmt.Errorf("%w: %v", transport.ErrPeerClosed, status)
	case wire.NoMoreSockets:
		return 0, errNoMoreSockets
	default:
		return 0, fmt.Errorf("handshake rejected: %v", status)
	}
}

// expired is a deadline in the past. Setting it interrupts the I/O on a connection.
var expired = time.Unix(1, 0)

// withContext calls do and interrupts its I/O on nc when ctx is done. On error, nc is closed.
func withContext(ctx context.Context, nc net.Conn, do func() error) error {
	stop := context.AfterFunc(ctx, func() { nc.SetDeadline(expired) })
	err := do()
	interrupted := !stop()

	switch {
	case interrupted: // even if do has succeeded, the deadline makes nc unusable
		err = context.Cause(ctx)
	case IsPeerGone(err):
		err = fmt.Errorf("%w: %w", transport.ErrPeerLost, err)
	}
	if err != nil {
		nc.Close()
	}
	return err
}

// IsPeerGone reports whether err, from dialing or a handshake, means that the peer has exited or is
// unreachable.
func IsPeerGone(err error) bool { return hasExited(err) || redial.IsUnreachable(err) }

// hasExited reports whether err, from dialing or a handshake, means that the peer has exited.
func hasExited(err error) bool {
	return isAny(err, io.EOF, io.ErrUnexpectedEOF, syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE)
}

// isAny reports whether err matches one of the targets.
func isAny(err error, targets ...error) bool {
	for _, target := range targets {
		if errors.Is(err, target) {
			return true
		}
	}
	return false
}

// readFull reads one message of the handshake.
func readFull(r io.Reader, b []byte) error {
	if _, err := io.ReadFull(r, b); err != nil {
		return fmt.Errorf("connection closed during handshake: %w", err)
	}
	return nil
}
