package stream

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/ringo-ccl/ringo/internal/auth"
	"github.com/ringo-ccl/ringo/internal/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// Authenticate shows the process at the other end of nc that this one holds the job's token, and the reverse.
// number is the one that Serve gave to addr there, or 0 for any: another process may have got the
// address since, or on this network. It takes until ctx ends, if that process has no processor, and closes
// nc when it fails.
func (t *Transport) Authenticate(ctx context.Context, nc net.Conn, socketID uint64) error {
	return withContext(ctx, nc, func() error {
		if err := auth.Client(nc, t.cfg.Purpose, t.id.Token); err != nil {
			return err
		}
		var b [8]byte
		if err := readFull(nc, b[:]); err != nil {
			return err
		}
		if socketID != 0 && socketID != binary.LittleEndian.Uint64(b[:]) {
			return fmt.Errorf("%w: another process listens there", transport.ErrPeerLost)
		}
		return nil
	})
}

// Connect makes nc, on which Prove has succeeded, one of the Transport's connections.
func (t *Transport) Connect(ctx context.Context, nc net.Conn, peer transport.Peer) (transport.Conn, error) {
	if err := t.SendHello(ctx, nc, peer); err != nil {
		return nil, err
	}
	c, err := newConn(t, nc, peer)
	if err != nil {
		return nil, err
	}
	return c, t.addConn(c)
}

// SendHello says who this is and waits for the verdict, which comes when the other rank calls Accept
// and is bounded by ctx. It closes nc when it fails.
func (t *Transport) SendHello(ctx context.Context, nc net.Conn, peer transport.Peer) error {
	return withContext(ctx, nc, func() error {
		var b [wire.HelloSize]byte
		wire.Hello{Job: t.id.Job, WorldSize: uint32(t.id.WorldSize), From: uint32(t.id.Rank), To: uint32(peer.Rank), Lane: uint32(peer.Lane)}.Put(b[:])
		if _, err := nc.Write(b[:]); err != nil {
			return err
		}
		if err := readFull(nc, b[:1]); err != nil {
			return err
		}
		switch v := wire.HelloStatus(b[0]); v {
		case wire.Accepted:
			return nil
		case wire.ListenerClosed:
			return fmt.Errorf("%w: %v", transport.ErrPeerClosed, v)
		default:
			return fmt.Errorf("refused: %v", v)
		}
	})
}

// withContext lets do use nc until ctx ends. It closes nc when do fails.
func withContext(ctx context.Context, nc net.Conn, do func() error) error {
	stop := context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })
	err := do()
	if !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		nc.Close()
	}
	return err
}

func readFull(r io.Reader, b []byte) error {
	if _, err := io.ReadFull(r, b); err != nil {
		return fmt.Errorf("connection ended during the handshake: %w", err)
	}
	return nil
}
