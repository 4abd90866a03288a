package rdzv

import (
	"net"

	"github.com/ringo-ccl/ringo/internal/net/connlimit"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
)

// locate determines whether the process that sent h on conn can be observed from this one.
func (h *hello) locate(conn net.Conn) {
	// Behind a proxy, the peer's end of its connection is not the remote end of this one.
	ip := connlimit.AddrOf(conn.LocalAddr())
	withinHost := ip.IsValid() && ip == connlimit.AddrOf(conn.RemoteAddr())
	h.direct = withinHost && h.Addr == conn.RemoteAddr().String()

	// If neither side knows its PID namespace, only a direct connection shows that they share a
	// host. The peer has just spoken, so a PID that appears to have exited is not trusted.
	sameNamespace := h.PIDNamespace == hostinfo.PIDNamespace()
	sameHost := h.direct || (h.PIDNamespace != "" && h.Host == hostname())
	h.local = h.PID > 0 && sameNamespace && sameHost && !hostinfo.Exited(h.PID)
}

// exited reports whether the peer was a process on this host and is gone.
func (h hello) exited() bool {
	return h.local && hostinfo.Exited(h.PID)
}

// gone reports whether the peer was a server on this host that has taken its state with it.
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
