package bootstrap

import "golang.org/x/sys/unix"

// retransmissions returns the number of segments that a TCP socket has sent again, apart from those that the peer has
// reported as duplicates. It returns 0 if the kernel does not tell.
func retransmissions(fd int) int {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil || info.Total_retrans < info.Dsack_dups {
		return 0
	}
	return int(info.Total_retrans - info.Dsack_dups)
}
