//go:build unix

package stream

// This file carries the control channel, on which ranks exchange pings and reports of failures. A call is one
// request and its response. Each call has a connection of its own, because a data connection may be in the
// middle of a frame, be full, or have no reader:
//
//	dialer                                       other side
//	CallOn        ---- hello, request -------->  mux.answerCall
//	              <--- hello status, response -

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/transport"
)

// callIndex marks the hello of a connection that carries a call.
const callIndex = FirstDivertedIndex - 1

// OnCall sets the handler of the control channel's requests. It must not block, and may be called concurrently.
func (t *Transport) OnCall(handle func(request []byte) (response []byte)) { t.onCall.Store(&handle) }

// CallOn sends request to rank, and returns the response of that rank's OnCall handler. The rank must already
// have called Listen. dial must return an authenticated connection to the rank's process. The error wraps
// transport.ErrPeerClosed if the rank no longer listens.
func (t *Transport) CallOn(ctx context.Context, rank int, request []byte, dial func() (net.Conn, error)) ([]byte, error) {
	response, err := t.call(ctx, transport.Peer{Rank: rank, Index: callIndex}, request, dial)
	if err == nil {
		return response, nil
	}

	notListening := errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, transport.ErrPeerLost)
	if ctx.Err() == nil && notListening {
		err = fmt.Errorf("%w: %w", transport.ErrPeerClosed, err)
	}
	return nil, t.OpError("call", rank, err)
}

func (t *Transport) call(ctx context.Context, peer transport.Peer, request []byte, dial func() (net.Conn, error)) ([]byte, error) {
	if len(request) > wire.MaxNotice {
		return nil, fmt.Errorf("%w: request has %d bytes, want at most %d", transport.ErrInvalid, len(request), wire.MaxNotice)
	}
	if t.ended() {
		return nil, transport.ErrClosed
	}

	nc, err := dial()
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	if err := t.checkPeer(nc, peer); err != nil {
		return nil, err
	}

	var response []byte
	err = withContext(ctx, nc, func() (err error) {
		// Send the request together with the hello. That saves a round trip, which can take seconds if the peer's
		// process is busy.
		if _, err := nc.Write(wire.AppendNotice(t.hello(nc, peer, 0), request)); err != nil {
			return err
		}
		if _, err := readHelloStatus(nc); err != nil {
			return err
		}
		response, err = wire.ReadNotice(nc)
		return err
	})
	return response, err
}

// answerCall passes the request on nc to the handler of l's transport, responds and closes nc.
func (m *mux) answerCall(nc net.Conn, l *listener, from transport.Peer) error {
	defer nc.Close()
	if err := l.t.checkPeer(nc, from); err != nil {
		return err
	}

	request, err := wire.ReadNotice(nc)
	if err != nil {
		return err
	}

	var response []byte
	if handle := l.t.onCall.Load(); handle != nil {
		response = (*handle)(request)
	}
	_, err = nc.Write(wire.AppendNotice([]byte{byte(wire.Accepted)}, response))
	return err
}
