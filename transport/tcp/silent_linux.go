package tcp

import (
	"time"

	"golang.org/x/sys/unix"
)

// probeGracePeriod is how long a peer that is well may let probes go unanswered: systems answer two a second
// at most (net.ipv4.tcp_invalid_ratelimit).
const probeGracePeriod = 2 * time.Second

// ackState says that bytes are on their way to the peer, or that it was asked whether it has room for them and
// has not answered, and how many it has acknowledged so far. What else comes from it proves nothing: a host
// that hears nothing goes on sending. TCP_USER_TIMEOUT is no way to find out: it also ends connections to
// peers that are well and do not read yet.
func ackState(fd int) (acknowledged uint64, unacked bool) {
	i, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return 0, false
	}
	last := time.Duration(i.Last_ack_recv) * time.Millisecond
	return i.Bytes_acked, i.Unacked > 0 || i.Probes > 0 && last >= probeGracePeriod
}
