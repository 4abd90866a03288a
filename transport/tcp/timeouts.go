//go:build unix

package tcp

// The kernel has timers of its own that end a connection. This file keeps them from expiring before the peer
// timeout.
//
// Let T be the peer timeout. The failure detector decides when a silent peer has failed: no sooner than T,
// and normally by 9/8 T. No other timer may end a job before T. If the peer's whole host is silent, none may
// end it before 9/8 T, which leaves the verdict to the detector. docs/reference/failures.md lists the
// exceptions. The timers are:
//
//   - A rank's lease in the store lasts T, and is renewed every T/8, or every 7.5 s if that is shorter. When
//     it expires, the detector pings the rank. It waits for one renewal interval, or for min(T/4, 1 s) if
//     that is longer.
//   - A client of the store waits for an answer for two renewal intervals, and the server waits for 5
//     minutes. Connecting may take 5 s, and the handshake 15 s. A client of etcd allows 3 s without an
//     acknowledgment or an answer to a ping. At these limits, the client reconnects and keeps its leases.
//   - A dial fails after 9/8 T. A new connection request goes out every 0.5 s, also after an ICMP error.
//   - Authentication and pings start over on a new connection after 3 s of silence, for up to 9/8 T in total.
//   - In the rest of the handshake, the dialer allows 2 T of silence. The accepting side has the system's
//     limit of 15 minutes or more.
//   - The kernel's limits on keepalive probes and retransmissions are lifted with TCP_USER_TIMEOUT, except
//     while the peer's receive window is full. On a system without TCP_INFO, keepalive allows 2 T, and
//     retransmissions have the system's limit.
//   - The stall check of package stream fails a connection after 9/8 T if the peer's host is silent. If the
//     host answers, it waits for at least T, and retransmissions must have been lost.
//   - An RDMA connection fails when the NIC has used up its retries, or after 9/8 T; see package verbs.
//   - "ringo run" counts a host as lost after its ssh connection has been silent for 2 T.

import (
	"cmp"
	"net"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/auth"
)

const (
	// handshakeSilence is how long the peer's host may be silent during authentication before the dialer starts
	// over. A new connection notices the end of an outage sooner than the old one would, whose retransmissions
	// become ever rarer.
	handshakeSilence = 3 * time.Second
	// noKernelLimit is about the longest time that the kernel accepts.
	noKernelLimit = 24 * 24 * time.Hour
)

// dialLimit returns how long a dial waits for a silent host. As in the stall check of package stream, that is
// longer than the peer timeout, so that the failure detector reports a failed host first.
func dialLimit(peerTimeout time.Duration) time.Duration { return peerTimeout + peerTimeout/8 }

// kernelLimit returns the silence after which the kernel ends a connection that has no stall check. It is twice
// the peer timeout, because after an outage, the next retransmission can take as long again as the outage has
// lasted.
func kernelLimit(peerTimeout time.Duration) time.Duration { return 2 * peerTimeout }

// limitSilence makes the kernel end nc, which is in its handshake, once the peer's host has been silent for d.
func limitSilence(nc net.Conn, d time.Duration) {
	if encrypted, ok := nc.(*auth.Conn); ok {
		nc = encrypted.NetConn()
	}
	socket := nc.(*net.TCPConn)

	// These calls fail only for a closed connection, which its next use reports.
	socket.SetKeepAliveConfig(keepAlive(d))
	if raw, err := socket.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) { setUserTimeout(int(fd), d) })
	}
}

// setDataTimeouts sets the kernel's timers for an established connection. fd and nc refer to the same socket.
func setDataTimeouts(fd int, nc *net.TCPConn, peerTimeout time.Duration) {
	probes := keepAlive(kernelLimit(peerTimeout))
	userTimeout := time.Duration(0) // a real limit would also end a connection to a healthy peer that is not reading yet
	if reportsAcks(fd) {
		// The stall check ends the connection instead of the kernel. The number of keepalive probes is then
		// unlimited, so they need not be spread out.
		probes.Interval = probes.Idle
		userTimeout = noKernelLimit
	}
	nc.SetKeepAliveConfig(probes)
	setUserTimeout(fd, userTimeout)

	limitBackoff(fd, peerTimeout) // see hurry
}

// hurry implements stream.Config.Hurry. It caps the pauses between retransmissions at 1/8 of the peer timeout.
// That low cap must not be permanent, because it also acts as a timeout: while the peer's window is full, Linux
// ends the connection after a silence of twice the cap.
func (t *tcpTransport) hurry(fd int, on bool) {
	limit := t.Identity().PeerTimeout
	if on {
		limit /= 8
	}
	limitBackoff(fd, limit)

	if err := restartBBR(fd); err != nil {
		t.Identity().Logger.Warn("tcp: a connection uses Reno after a stall; add bbr to net.ipv4.tcp_allowed_congestion_control", "cause", err)
	}
}

// restoreKernelLimit lets the kernel give up on a socket that is about to be closed, and may have unsent data.
func restoreKernelLimit(fd int) { setUserTimeout(fd, 0) }

// keepAlive returns settings that end an idle connection no sooner than limit after its peer's host has last
// answered. The first probe is due after at most 5 s, because firewalls and NAT gateways forget idle connections.
func keepAlive(limit time.Duration) net.KeepAliveConfig {
	// Linux's limits. Its resolution is one second.
	const maxCount = 127
	const maxInterval = 32767 * time.Second

	// The kernel sends the first probe after idle, and gives up after idle + count × interval. The
	// interval exceeds idle only if maxCount probes would not cover the limit otherwise.
	idle := clamp((limit / 8).Truncate(time.Second), time.Second, 5*time.Second)
	interval := clamp((limit/maxCount).Truncate(time.Second)+time.Second, idle, maxInterval)
	count := clamp(int(limit/interval)+1, 1, maxCount)

	return net.KeepAliveConfig{
		Enable:   true,
		Idle:     idle,
		Interval: interval,
		Count:    count,
	}
}

// clamp returns the value from lo to hi that is closest to v.
func clamp[T cmp.Ordered](v, lo, hi T) T { return min(max(v, lo), hi) }
