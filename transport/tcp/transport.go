//go:build unix

package tcp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// authPurpose separates this protocol's authentication from that of other protocols.
const authPurpose = "ringo tcp data v1"

// Transport holds the TCP connections of one rank. It implements transport.Transport.
type Transport struct {
	*stream.Transport
	cfg   Config
	local atomic.Pointer[netip.Addr] // local address reported by Network

	loggedFallback atomic.Bool
}

var _ transport.Transport = (*Transport)(nil)

func open(cfg Config, id transport.Identity) (transport.Transport, error) {
	return newTransport(cfg, id), nil
}

func newTransport(cfg Config, id transport.Identity) *Transport {
	t := &Transport{cfg: cfg}
	t.local.Store(&netip.Addr{})
	t.Transport = stream.Open(stream.Config{
		Name:       Name,
		Purpose:    authPurpose,
		SetOptions: t.setOptions,
		AckState:   ackState,
		Probe:      probeHost,
	}, id)
	return t
}

// setOptions enables keepalive, disables Nagle's algorithm and selects the congestion control.
func (t *Transport) setOptions(fd int, nc net.Conn, peerTimeout time.Duration) {
	tc := nc.(*net.TCPConn)
	tc.SetKeepAliveConfig(keepAlive(peerTimeout))
	limitBackoff(fd, peerTimeout/4)
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	if stream.IsSameHost(tc) {
		useReno(fd)
	}
	t.recordLocalAddr(tc)
}

// keepAlive returns settings that fail an idle connection to an unreachable host within peerTimeout,
// or 4 s if that is longer. A healthy connection is probed at least every 5 s, whatever the timeout,
// because firewalls and NAT gateways forget idle connections.
func keepAlive(peerTimeout time.Duration) net.KeepAliveConfig {
	const maxCount, maxInterval = 127, 32767 * time.Second // Linux's limits; the resolution is one second
	idle := min(max(time.Second, (peerTimeout/4).Truncate(time.Second)), 5*time.Second)
	interval := min(max(idle, (peerTimeout/maxCount).Truncate(time.Second)), maxInterval)
	count := min(max(3, int((peerTimeout-idle-1)/interval)), maxCount)
	return net.KeepAliveConfig{Enable: true, Idle: idle, Interval: interval, Count: count}
}

// socketKey identifies a listening socket. Transports with the same key and token share it.
type socketKey struct {
	cfg  Config
	host string
}

// Listen starts accepting connections. Transports in one process that have the same Config and job
// token share a port.
func (t *Transport) Listen(ctx context.Context) (transport.Listener, error) {
	open := func(ctx context.Context) (net.Listener, error) {
		return connlimit.Listen(ctx, t.cfg.Listen, t.cfg.Ports.Min, t.cfg.Ports.Max)
	}
	return t.Serve(ctx, socketKey{t.cfg, stream.HostID()}, open, func(a net.Addr, socketID uint64) (string, error) {
		ep, err := advertisedEndpoint(t.cfg, t.Identity().RendezvousIP, a.(*net.TCPAddr).Port)
		ep.socketID = socketID
		return ep.String(), err
	})
}

// Network describes the interface that carries this rank's traffic and its nominal speed, for
// example "eth0 10.0.0.5/24, 100 Gbit/s". It returns "" before the first connection. It is safe for
// concurrent use.
func (t *Transport) Network() string {
	addr := *t.local.Load()
	all, _ := interfaceAddrs() // best effort: the result is informational
	for _, a := range all {
		if a.Addr() == addr {
			return a.String() + linkSpeed(a.device)
		}
	}
	return ""
}

// recordLocalAddr saves the local address of nc for Network. Connections to other hosts take
// precedence.
func (t *Transport) recordLocalAddr(nc *net.TCPConn) {
	local, _ := netip.ParseAddrPort(nc.LocalAddr().String())
	if addr := local.Addr().Unmap().WithZone(""); !stream.IsSameHost(nc) || !t.local.Load().IsValid() {
		t.local.Store(&addr)
	}
}

// probeHost dials the peer address of fd in the background and sets the returned flag if the host
// accepts or refuses. A TCP handshake uses only small packets, so this distinguishes an MTU black
// hole from an unreachable host.
func probeHost(fd int, timeout time.Duration) *atomic.Bool {
	reachable := new(atomic.Bool)
	peer, err := unix.Getpeername(fd)
	if err != nil {
		return reachable
	}
	var addr netip.AddrPort
	switch a := peer.(type) {
	case *unix.SockaddrInet4:
		addr = netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		addr = netip.AddrPortFrom(netip.AddrFrom16(a.Addr).WithZone(fmt.Sprint(a.ZoneId)).Unmap(), uint16(a.Port))
	}
	go func() {
		nc, err := net.DialTimeout("tcp", addr.String(), timeout)
		if err == nil {
			nc.Close()
		}
		reachable.Store(err == nil || errors.Is(err, syscall.ECONNREFUSED))
	}()
	return reachable
}
