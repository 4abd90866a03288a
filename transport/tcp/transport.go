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

// authPurpose keeps a proof for this protocol from being one for another.
const authPurpose = "ringo tcp data v1"

// Transport is one rank's TCP connections.
type Transport struct {
	*stream.Transport
	cfg   Config
	local atomic.Pointer[netip.Addr] // this end of a connection, see Network
}

var _ transport.Transport = (*Transport)(nil)

func open(cfg Config, id transport.Identity) *Transport {
	t := &Transport{cfg: cfg}
	t.local.Store(&netip.Addr{})
	t.Transport = stream.Open(stream.Config{Name: Name, Purpose: authPurpose, SetOptions: t.setOptions, AckState: ackState, Probe: probeHost}, id)
	return t
}

// setOptions makes a connection notice a dead peer and send at once.
func (t *Transport) setOptions(fd int, nc net.Conn, peerTimeout time.Duration) {
	tc := nc.(*net.TCPConn)
	interval := max(time.Second, (peerTimeout / 4).Truncate(time.Second)) // the kernel counts seconds
	tc.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: interval, Interval: interval, Count: 3})
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1)
	if isSameHost(tc) {
		useReno(fd)
	}
	t.recordLocalAddr(tc)
}

// isSameHost says that the connection never leaves this machine.
func isSameHost(tc *net.TCPConn) bool {
	local, ok1 := tc.LocalAddr().(*net.TCPAddr)
	remote, ok2 := tc.RemoteAddr().(*net.TCPAddr)
	return ok1 && ok2 && local.IP.Equal(remote.IP)
}
