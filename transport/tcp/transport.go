package tcp

import (
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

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
}

var _ transport.Transport = (*Transport)(nil)

func open(cfg Config, id transport.Identity) *Transport {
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
	// The kernel's keepalive timers have a resolution of one second.
	interval := max(time.Second, (peerTimeout / 4).Truncate(time.Second))
	tc.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: interval, Interval: interval, Count: 3})
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	if isSameHost(tc) {
		useReno(fd)
	}
	t.recordLocalAddr(tc)
}

// isSameHost reports whether both ends of tc have the same IP address.
func isSameHost(tc *net.TCPConn) bool {
	local, ok1 := tc.LocalAddr().(*net.TCPAddr)
	remote, ok2 := tc.RemoteAddr().(*net.TCPAddr)
	return ok1 && ok2 && local.IP.Equal(remote.IP)
}
