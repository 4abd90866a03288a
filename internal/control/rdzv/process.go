package rdzv

import (
	"net"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// locate sets h.local and h.direct for the process that has sent h on conn. They say whether this process can
// look that one up by its PID, and whether the connection passes a proxy.
func (h *hello) locate(conn net.Conn) {
	// h.Addr is the address of the peer's own socket. If a proxy is in between, it differs from the remote
	// address of conn.
	ip := connlimit.AddrOf(conn.LocalAddr())
	withinHost := ip.IsValid() && ip == connlimit.AddrOf(conn.RemoteAddr())
	h.direct = withinHost && h.Addr == conn.RemoteAddr().String()

	// If neither side knows its PID namespace, only a direct connection shows that they share a host. The peer
	// has just sent its hello, so it is running. If its PID seems to have exited, that PID is not valid here.
	sameNamespace := h.PIDNamespace == hostinfo.PIDNamespace()
	sameHost := h.direct || (h.PIDNamespace != "" && h.Host == hostname())
	h.local = h.PID > 0 && sameNamespace && sameHost && !hostinfo.Exited(h.PID)
}

// exited reports whether the peer was a process on this host and is gone.
func (h hello) exited() bool {
	return h.local && hostinfo.Exited(h.PID)
}

// gone reports whether the peer was a server on this host that has exited, and has no saved state to restart
// from.
func (h hello) gone() bool { return !h.Durable && h.exited() }

// starved reports whether the peer is a directly connected process on this host with a runnable
// thread. If such a peer is silent, it is waiting for a CPU.
func (h hello) starved() bool {
	return h.local && h.direct && hostinfo.HasRunnableThread(h.PID)
}

// held reports whether the peer is a process on this host that a debugger has stopped.
func (h hello) held() bool {
	if !h.local {
		return false
	}
	_, held := hostinfo.Debugger(h.PID)
	return held
}
