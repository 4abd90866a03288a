package stream

import "golang.org/x/sys/unix"

// openWakeupFD opens a non-blocking eventfd and returns it as both ends.
func openWakeupFD() (read, write int, err error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	return fd, fd, err
}
