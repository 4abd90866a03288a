//go:build unix

package stream

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// Authenticate performs mutual authentication on nc and returns the connection to use instead, which
// is nc itself for a Unix socket. If socketID is nonzero, it must match the ID that Serve assigned to
// the remote socket; this detects addresses that have been reused or that lead to a different process.
//
// Only ctx bounds the call, since the peer may be starved of CPU. On error, nc is closed.
func (t *Transport) Authenticate(ctx context.Context, nc net.Conn, socketID uint64) (secured net.Conn, err error) {
	err = withContext(ctx, nc, func() (err error) {
		if secured, err = auth.Client(nc, t.security().config(nc)); err != nil {
			return err
		}
		var b [8]byte
		if err := readFull(secured, b[:]); err != nil {
			return err
		}
		if socketID != 0 && socketID != binary.LittleEndian.Uint64(b[:]) {
			return fmt.Errorf("%w: a different process is listening on this address", transport.ErrPeerLost)
		}
		return nil
	})
	return secured, err
}

// Connect completes the handshake on the authenticated connection nc and adds it to the transport.
// It takes ownership of nc.
func (t *Transport) Connect(ctx context.Context, nc net.Conn, peer transport.Peer) (transport.Conn, error) {
	if err := t.SendHello(ctx, nc, peer); err != nil {
		return nil, err
	}
	defer nc.Close()
	c, err := newConn(t, nc, peer)
	if err != nil {
		return nil, err
	}
	if t.cfg.OpenLink != nil {
		if err := withContext(ctx, nc, func() error { return c.openLink(nc, true) }); err != nil {
			c.release(nil)
			return nil, err
		}
	}
	return c, t.addConn(c)
}

// SendHello identifies this rank to the peer and waits until the peer accepts or rejects the
// connection, or ctx is done. On error, nc is closed.
func (t *Transport) SendHello(ctx context.Context, nc net.Conn, peer transport.Peer) error {
	return withContext(ctx, nc, func() error {
		var b [wire.HelloSize]byte
		wire.Hello{
			Job:       t.id.Job,
			WorldSize: uint32(t.id.WorldSize),
			From:      uint32(t.id.Rank),
			To:        uint32(peer.Rank),
			Lane:      uint32(peer.Lane),
		}.Put(b[:])
		if _, err := nc.Write(b[:]); err != nil {
			return err
		}
		if err := readFull(nc, b[:1]); err != nil {
			return err
		}
		switch status := wire.HelloStatus(b[0]); status {
		case wire.Accepted:
			return nil
		case wire.ListenerClosed:
			return fmt.Errorf("%w: %v", transport.ErrPeerClosed, status)
		default:
			return fmt.Errorf("handshake rejected: %v", status)
		}
	})
}

// pingLane marks a hello that the mux answers by itself.
const pingLane = FirstDivertedLane - 1

// SendPing implements transport.Pinger, given the result of dialing and authenticating to rank.
func (t *Transport) SendPing(ctx context.Context, rank int, nc net.Conn, err error) error {
	if err == nil {
		defer nc.Close()
		err = t.SendHello(ctx, nc, transport.Peer{Rank: rank, Lane: pingLane})
	}
	switch {
	case err == nil:
		return nil
	case ctx.Err() == nil && (errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, transport.ErrPeerLost)):
		err = fmt.Errorf("%w: %w", transport.ErrPeerClosed, err)
	}
	return t.OpError("ping", rank, err)
}

// withContext calls do and interrupts its I/O on nc when ctx is done. On error, nc is closed.
func withContext(ctx context.Context, nc net.Conn, do func() error) error {
	stop := context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })
	err := do()
	if !stop() {
		err = context.Cause(ctx)
	} else if IsPeerGone(err) {
		err = fmt.Errorf("%w: %w", transport.ErrPeerLost, err)
	}
	if err != nil {
		nc.Close()
	}
	return err
}

// IsPeerGone reports whether err, from dialing or a handshake, means that the peer has exited or is
// unreachable.
func IsPeerGone(err error) bool {
	return slices.ContainsFunc([]error{
		io.EOF, io.ErrUnexpectedEOF, syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE,
		syscall.ETIMEDOUT, syscall.EHOSTUNREACH, syscall.ENETUNREACH,
	}, func(target error) bool { return errors.Is(err, target) })
}

func readFull(r io.Reader, b []byte) error {
	if _, err := io.ReadFull(r, b); err != nil {
		return fmt.Errorf("connection closed during handshake: %w", err)
	}
	return nil
}
