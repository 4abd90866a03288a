//go:build unix

package stream

// This file implements transport.Notifier. Each notice has a connection of its own, because a data
// connection may be in the middle of a frame, be full, or have no reader:
//
//	dialer                                 other side
//	SendHello     ---- hello ---------->
//	              <--- hello status ----   mux.receiveNotice
//	WriteNotice   ---- length, notice ->   calls the handler
//	              <--- hello status ----

import (
	"context"
	"fmt"
	"net"
	"os"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/runclock"
	"github.com/ringo-ccl/ringo/transport"
)

// noticeLane marks the hello of a connection that carries a notice.
const noticeLane = pingLane - 1

// OnNotice implements [transport.Notifier].
func (t *Transport) OnNotice(handle func(notice []byte)) { t.onNotice.Store(&handle) }

// WriteNotice implements transport.Notifier.SendNotice. dial returns an authenticated connection to rank.
func (t *Transport) WriteNotice(ctx context.Context, rank int, notice []byte, dial func() (net.Conn, error)) error {
	if err := t.writeNotice(ctx, rank, notice, dial); err != nil {
		return t.OpError("notify", rank, err)
	}
	return nil
}

func (t *Transport) writeNotice(ctx context.Context, rank int, notice []byte, dial func() (net.Conn, error)) error {
	if len(notice) > transport.MaxNotice {
		return fmt.Errorf("%w: notice has %d bytes, want at most %d", transport.ErrInvalid, len(notice), transport.MaxNotice)
	}
	if t.ended() {
		return transport.ErrClosed
	}

	nc, err := dial()
	if err != nil {
		return err
	}
	defer nc.Close()

	peer := transport.Peer{Rank: rank, Lane: noticeLane}
	if err := t.checkPeer(nc, peer); err != nil {
		return err
	}
	if err := t.SendHello(ctx, nc, peer); err != nil {
		return err
	}
	return withContext(ctx, nc, func() error {
		if _, err := nc.Write(wire.AppendNotice(nil, notice)); err != nil {
			return err
		}
		_, err := readHelloStatus(nc)
		return err
	})
}

// receiveNotice passes the notice on nc to the handler of l's transport, confirms it and closes nc.
func (m *mux) receiveNotice(nc net.Conn, l *listener, from transport.Peer) error {
	defer nc.Close()
	if err := l.t.checkPeer(nc, from); err != nil {
		return err
	}

	ctx, cancel := runclock.WithTimeout(context.Background(), l.t.id.PeerTimeout, os.ErrDeadlineExceeded)
	defer cancel()
	return withContext(ctx, nc, func() error {
		writeHelloStatus(nc, wire.Accepted)
		notice, err := wire.ReadNotice(nc)
		if err != nil {
			return err
		}

		if handle := l.t.onNotice.Load(); handle != nil {
			(*handle)(notice)
		}
		writeHelloStatus(nc, wire.Accepted)
		return nil
	})
}
