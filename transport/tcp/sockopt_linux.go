package tcp

import (
	"math"
	"time"

	"golang.org/x/sys/unix"
)

// probeGracePeriod is how long a healthy peer may leave TCP probes unanswered. Linux answers at
// most two per second (net.ipv4.tcp_invalid_ratelimit).
const probeGracePeriod = 2 * time.Second

// ackState returns the total number of bytes that the peer has acknowledged, and whether data or a
// zero-window probe is unacknowledged.
//
// Incoming data does not prove that the connection works, since a host that receives nothing can
// still send. TCP_USER_TIMEOUT is unsuitable because it also drops healthy peers that are not
// reading yet.
func ackState(fd int) (acknowledged uint64, unacked bool) {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil || info.Bytes_acked == 0 { // a kernel that counts has counted the handshake
		return 0, false
	}

	// A receiver whose buffer is full may drop data that it had room for earlier. It then answers each
	// retransmission with a zero window. The Last fields are ages in milliseconds, so smaller is later.
	answered := info.Last_ack_recv <= info.Last_data_sent
	refused := info.Snd_wnd == 0 && answered
	dataUnacked := info.Unacked > 0 && !refused

	sinceLastAck := time.Duration(info.Last_ack_recv) * time.Millisecond
	probeUnacked := info.Probes > 0 && sinceLastAck >= probeGracePeriod

	return info.Bytes_acked, dataUnacked || probeUnacked
}

// minRoundTrip returns the shortest round trip that the kernel has timed on a connection, or 0. The peer's kernel
// sends the acknowledgments, so busy processes do not prolong it.
func minRoundTrip(fd int) time.Duration {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil || info.Min_rtt == math.MaxUint32 { // no sample yet
		return 0
	}
	return time.Duration(info.Min_rtt) * time.Microsecond
}

// limitBackoff caps the interval between retransmissions and between zero-window probes at about d.
// Before Linux 6.15 it has no effect, and the interval grows to two minutes.
func limitBackoff(fd int, d time.Duration) {
	const tcpRTOMaxMS = 44 // TCP_RTO_MAX_MS

	limit := clamp(d, time.Second, 2*time.Minute) // the range that the kernel accepts
	unix.SetsockoptInt(fd, unix.IPPROTO_TCP, tcpRTOMaxMS, int(limit.Milliseconds()))
}

// useReno selects Reno congestion control, which every kernel has, for a same-host connection.
// Pacing algorithms such as BBR mistake scheduling delays for a slow link and take long to recover
// (see docs/adr/tcp.md). On error, the system default stays in effect.
func useReno(fd int) { unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno") }
