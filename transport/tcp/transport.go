//go:build unix

package tcp

import (
	"context"
	"net"
	"net/netip"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/net/netif"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// authPurpose separates this protocol's authentication from that of other protocols.
const authPurpose = "ringo tcp data v1"

// tcpTransport holds the TCP connections of one rank. It implements transport.Transport.
type tcpTransport struct {
	*stream.Transport
	cfg      Config
	networks []string                   // the elements of cfg.Network
	local    atomic.Pointer[netip.Addr] // local address reported by Network
	store    extension.StoreView        // see nat.go

	loggedFallback atomic.Bool // see logFallback
	loggedNetworks atomic.Bool // see socketDialer
}

var _ extension.TCP = (*tcpTransport)(nil)

func open(ctx context.Context, cfg Config, id transport.Identity) (transport.Transport, error) {
	t := newTransport(cfg, id)
	t.store = extension.StoreViewOf(ctx)
	return t, nil
}

func newTransport(cfg Config, id transport.Identity) *tcpTransport {
	t := &tcpTransport{cfg: cfg, networks: netif.Split(cfg.Network)}
	t.local.Store(&netip.Addr{})
	t.Transport = stream.Open(stream.Config{
		Name:          Name,
		Purpose:       authPurpose,
		SetOptions:    t.setOptions,
		BeforeClose:   restoreKernelLimit,
		AckState:      ackState,
		Hurry:         t.hurry,
		Probe:         probeHost,
		Acks:          acks{},
		Backlog:       backlog,
		Path:          path,
		SetSendBuffer: setSendBuffer,
		Networks:      len(t.networks),
	}, id)
	return t
}

// setOptions sets the kernel's timeouts, disables Nagle's algorithm and selects the congestion control.
func (t *tcpTransport) setOptions(fd int, nc net.Conn, peerTimeout time.Duration) {
	tc := nc.(*net.TCPConn)
	setDataTimeouts(fd, tc, peerTimeout)
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	if stream.IsSameHost(tc) {
		useReno(fd)
	}
	t.recordLocalAddr(tc)
}

// socketKey identifies a listening socket. Transports with the same key and token share it.
type socketKey struct {
	cfg  Config
	host string // differs between threads that are in different network namespaces
}

// Listen starts accepting connections. Transports in one process that have the same Config and job
// token share a port.
func (t *tcpTransport) Listen(ctx context.Context) (transport.Listener, error) {
	key := socketKey{cfg: t.cfg, host: hostinfo.HostID()}
	return t.Serve(ctx, key, t.openSocket, t.publishedAddr)
}

// openSocket opens a listening socket on the first free port that the configuration allows.
func (t *tcpTransport) openSocket(ctx context.Context) (net.Listener, error) {
	hosts := []string{t.cfg.Listen}
	if t.cfg.Listen == "" && t.cfg.Network != "" {
		selected, err := netif.HostsOn(t.cfg.Network)
		if err != nil {
			return nil, err
		}
		hosts = append(selected, netif.Loopback) // see orderAddrs
	}
	if t.cfg.Advertise != "" && !t.cfg.listensEverywhere() && !t.cfg.listensOnLoopbackOnly() {
		hosts = append(hosts, netif.Loopback) // see withLoopback
	}

	l, err := connlimit.Listen(ctx, hosts, t.cfg.Ports.Min, t.cfg.Ports.Max)
	if err != nil {
		return nil, err
	}
	return newCoveredListener(l, t.Identity().PeerTimeout), nil
}

// publishedAddr returns the address at which other ranks dial the socket that is bound to local.
func (t *tcpTransport) publishedAddr(local net.Addr, socketID uint64) (string, error) {
	e, err := advertisedEndpoint(t.cfg, t.Identity().RendezvousIP, local.(*net.TCPAddr).Port)
	e.socketID = socketID
	e.seen = t.seenToPublish(e)
	return e.String(), err
}

// Network describes the interfaces that carry this rank's traffic and their nominal speeds, for
// example "eth0 10.0.0.5/24, 100 Gbit/s". It returns "" before the first connection. It is safe for
// concurrent use.
func (t *tcpTransport) Network() string {
	a, ok := findAddr(*t.local.Load())
	if !ok {
		return ""
	}

	text := a.String() + linkSpeed(a.Device)
	if a.Addr().IsLoopback() || len(t.networks) < 2 {
		return text
	}
	for _, device := range t.devices() {
		if device != a.Device {
			text += " and " + device + linkSpeed(device)
		}
	}
	return text
}

// RoundTrip implements [extension.PathDescriber]. It is 0 on systems other than Linux.
func (t *tcpTransport) RoundTrip(rank int) time.Duration {
	var shortest time.Duration
	t.VisitSockets(func(peer, fd int) {
		if peer != rank {
			return
		}
		if d := path(fd).RoundTrip; d > 0 && (shortest == 0 || d < shortest) {
			shortest = d
		}
	})
	return shortest
}

// Retransmissions implements [extension.LossCounter]. It is 0 on systems other than Linux.
func (t *tcpTransport) Retransmissions() int {
	count := 0
	t.VisitSockets(func(_, fd int) { count += path(fd).Retransmissions })
	return count
}

// LinkRate implements [extension.PathDescriber].
func (t *tcpTransport) LinkRate() float64 {
	mbits := 0
	for _, device := range t.devices() {
		own := linkMbits(device)
		if own == 0 || !hasHardware(filepath.Join(sysClassNet, device)) {
			return 0
		}
		mbits += own
	}
	return float64(mbits) / 1000
}

// jumboMTU is the largest MTU that Ethernet switches commonly support.
const jumboMTU = 9216

// MTU implements [extension.Multinetwork]. It considers all interfaces, because the routes decide which of them
// a connection uses.
func (t *tcpTransport) MTU() int {
	devices, err := net.Interfaces()
	if err != nil { // as in a sandbox without netlink
		return jumboMTU
	}

	largest := 0
	for _, device := range devices {
		if device.Flags&net.FlagUp != 0 && device.Flags&net.FlagLoopback == 0 {
			largest = max(largest, device.MTU)
		}
	}
	return largest
}

// recordLocalAddr saves the local address of nc for Network. Connections to other hosts take
// precedence.
func (t *tcpTransport) recordLocalAddr(nc *net.TCPConn) {
	local, _ := netip.ParseAddrPort(nc.LocalAddr().String())
	addr := local.Addr().Unmap().WithZone("")
	first := !t.local.Load().IsValid()
	if first || !stream.IsSameHost(nc) {
		t.local.Store(&addr)
	}
}
