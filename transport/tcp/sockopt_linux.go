package tcp

import (
	"math"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/transport/internal/balance"
	"github.com/ringo-ccl/ringo/transport/internal/stream"
)

// probeGracePeriod is how long a healthy peer may leave TCP probes unanswered. Linux answers at
// most two per second (net.ipv4.tcp_invalid_ratelimit).
const probeGracePeriod = 2 * time.Second

// ackState implements stream.Config.AckState. The result is zero if the kernel does not tell.
//
// Incoming data does not prove that the connection works, since a host that receives nothing can
// still send.
func ackState(fd int) stream.AckState {
	info, ok := tcpCounters(fd)
	if !ok {
		return stream.AckState{}
	}

	// A receiver whose buffer is full may drop data that it had room for earlier. It then answers each
	// retransmission with a zero window. That peer is alive, so such data does not count as overdue. The Last
	// fields are ages in milliseconds, so a smaller value is more recent.
	answered := info.Last_ack_recv <= info.Last_data_sent
	refused := info.Snd_wnd == 0 && answered
	dataUnacked := info.Unacked > 0 && !refused

	sinceLastAck := time.Duration(info.Last_ack_recv) * time.Millisecond
	probeUnacked := info.Probes > 0 && sinceLastAck >= probeGracePeriod

	return stream.AckState{
		Acked:          info.Bytes_acked,
		Queued:         info.State != unix.BPF_TCP_CLOSE && (info.Unacked > 0 || info.Notsent_bytes > 0),
		Due:            dataUnacked || probeUnacked,
		Retransmitting: dataUnacked && info.Snd_wnd > 0,
		Retries:        int(info.Retransmits) + int(info.Probes),
		Reset:          info.State == unix.BPF_TCP_CLOSE,
	}
}

// reportsAcks reports whether ackState works for fd.
func reportsAcks(fd int) bool {
	_, ok := tcpCounters(fd)
	return ok
}

// tcpCounters returns the state of a connection, and reports whether the kernel counts its segments.
func tcpCounters(fd int) (unix.TCPInfo, bool) {
	info := tcpInfo(fd)
	return info, info.Segs_in > 0 // a kernel that counts has counted the handshake
}

// backlog implements stream.Config.Backlog.
func backlog(fd int) int {
	n, _ := unix.IoctlGetUint32(fd, unix.SIOCOUTQ) // 0 on error
	return int(n)
}

// path implements stream.Config.Path. What the kernel does not tell is 0.
func path(fd int) balance.Path {
	info, hasCounters := tcpCounters(fd)
	p := balance.Path{Segment: int(info.Snd_mss)}

	// The peer's kernel sends the acknowledgments, so busy processes do not prolong the shortest round trip.
	if hasSample := info.Min_rtt != math.MaxUint32; hasSample {
		p.RoundTrip = time.Duration(info.Min_rtt) * time.Microsecond
	}

	// A retransmission was needless if the peer has reported it as a duplicate.
	if hasCounters && info.Total_retrans > info.Dsack_dups {
		p.Retransmissions = int(info.Total_retrans - info.Dsack_dups)
	}
	return p
}

// setSendBuffer implements stream.Config.SetSendBuffer. It has no effect before Linux 5.14, which could not return to
// autotuning.
func setSendBuffer(fd, bytes int) {
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, 0); err != nil || bytes == 0 {
		return
	}

	// Linux would silently reduce a size above net.core.wmem_max, which is this by default.
	const largest = 208 << 10
	if bytes <= largest {
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, bytes)
	}
}

// setUserTimeout makes the kernel end a connection once data has been unacknowledged, or the peer's window has
// been full, for d. That replaces the kernel's limits on the number of retransmissions and keepalive probes. A
// d of 0 restores those limits.
func setUserTimeout(fd int, d time.Duration) {
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(min(d.Milliseconds(), math.MaxInt32)))
}

// limitBackoff caps the interval between retransmissions and between zero-window probes at about d.
// Before Linux 6.15 it has no effect, and the interval grows to two minutes.
func limitBackoff(fd int, d time.Duration) {
	const tcpRTOMaxMS = 44 // TCP_RTO_MAX_MS

	limit := clamp(d, time.Second, 2*time.Minute) // the range that the kernel accepts
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, tcpRTOMaxMS, int(limit.Milliseconds()))
}

// restartBBR resets the congestion control of a socket, if that is BBR. If a few small packets get through
// during a stall, BBR concludes that the network limits the connection to that rate, and then delays the next
// packets by minutes. A restart clears that estimate, and BBR does not lower its rate while it is in its
// startup phase.
//
// The restart switches to Reno and back. If switching back fails, the socket stays with Reno. That happens if a
// route has selected BBR, but this user is not allowed to select it.
func restartBBR(fd int) error {
	name, _ := unix.GetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION) // "" on error
	if name != "bbr" {
		return nil
	}

	useReno(fd)
	return unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, name)
}

// useReno selects Reno congestion control, which every kernel has, for a same-host connection. Pacing
// algorithms such as BBR mistake scheduling delays for a slow link and take long to recover. On error, the
// system default stays in effect.
func useReno(fd int) { unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno") }
