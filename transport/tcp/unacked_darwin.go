package tcp

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// Unacknowledged reports whether the socket's send buffer holds data, which stays there until the peer
// acknowledges it. The kernel also empties the buffer when the connection fails, so that is an error.
func (acks) Unacknowledged(fd int) (bool, error) {
	n, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_NWRITE)
	if err != nil {
		return false, err
	}

	// Read the error after the length. In the other order, a failure between the two calls would pass for
	// an acknowledgment.
	errno, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR)
	if err == nil && errno != 0 {
		err = syscall.Errno(errno)
	}
	return n > 0, err
}
