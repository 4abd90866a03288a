package tcp

import (
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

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
		addr = netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port))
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
