package rdzv

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// virtualAddr is the address of a network's server. It appears only in messages.
const virtualAddr = "192.0.2.1:1"

// network is a server behind an in-memory proxy, which lets tests run in virtual time:
//
//	client <--pipe--> proxy, with a filter <--pipe--> server
type network struct {
	t        *testing.T
	server   *Server      // the latest
	down     atomic.Bool  // refuse new connections
	dials    atomic.Int32 // connections so far
	listener atomic.Pointer[pipeListener]
	filter   atomic.Pointer[filter]
}

// filter returns the part of b that the proxy forwards and whether it then resets the connection.
// Connections are numbered from 1.
type filter func(conn int32, toServer bool, b []byte) (forward []byte, reset bool)

// newNetwork must be called in a synctest bubble.
func newNetwork(t *testing.T) *network {
	t.Cleanup(func() { time.Sleep(time.Minute) }) //nolint:forbidigo // lets the proxy drain, in virtual time
	n := &network{t: t}
	n.serve(ServerConfig{})
	return n
}

// serve directs new connections to a new server.
func (n *network) serve(config ServerConfig) {
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	n.listener.Store(l)

	config.Insecure = true // filters read the frames
	s := ServeListener(l, config)
	n.t.Cleanup(func() { s.Close() })
	n.server = s
}

// dial connects a client, which the test's cleanup closes.
func (n *network) dial() *client {
	s, err := n.dialContext(n.t.Context())
	require.NoError(n.t, err)
	n.t.Cleanup(func() { s.Close() })
	return s.(*client)
}

// dialContext calls Dial with the default timeouts.
func (n *network) dialContext(ctx context.Context) (Store, error) {
	return Dial(ctx, virtualAddr, ClientConfig{Insecure: true, dial: n.connect})
}

func (n *network) setFilter(f filter) { n.filter.Store(&f) }

// drop silently discards the traffic that matches.
func (n *network) drop(match func(conn int32, toServer bool) bool) {
	n.setFilter(func(conn int32, toServer bool, b []byte) ([]byte, bool) {
		if match(conn, toServer) {
			return nil, false
		}
		return b, false
	})
}

// connect returns the client's end of a new connection through the proxy.
func (n *network) connect(context.Context) (net.Conn, error) {
	if n.down.Load() {
		return nil, syscall.ECONNREFUSED
	}

	clientEnd, front := net.Pipe()
	back, serverEnd := net.Pipe()
	conn := n.dials.Add(1)
	go n.forward(conn, true, front, back)
	go n.forward(conn, false, back, front)

	n.listener.Load().conns <- serverEnd
	return clientEnd, nil
}

// forward runs one direction of the proxy until from is closed or the filter resets the connection.
func (n *network) forward(conn int32, toServer bool, from, to net.Conn) {
	defer to.Close()
	defer from.Close()

	buffer := make([]byte, 4096)
	for {
		size, err := from.Read(buffer)
		if err != nil {
			return
		}

		b := buffer[:size]
		reset := false
		if f := n.filter.Load(); f != nil {
			b, reset = (*f)(conn, toServer, b)
		}
		if len(b) > 0 {
			to.Write(b)
		}
		if reset {
			return
		}
	}
}

// pipeListener accepts the connections that are sent to conns.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (p *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *pipeListener) Close() error {
	close(p.closed)
	return nil
}
