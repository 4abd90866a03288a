package stream

import "golang.org/x/sys/unix"

// openWakeupFD opens one descriptor that a write makes readable until it has been read.
func openWakeupFD() (read, write int, err error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	return fd, fd, err
}
