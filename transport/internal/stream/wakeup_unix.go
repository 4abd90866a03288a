//go:build unix && !linux

package stream

import "golang.org/x/sys/unix"

// openWakeupFD opens a non-blocking pipe.
func openWakeupFD() (read, write int, err error) {
	var pipe [2]int
	if err := unix.Pipe(pipe[:]); err != nil {
		return -1, -1, err
	}

	for _, fd := range pipe {
		unix.CloseOnExec(fd)
		if err := unix.SetNonblock(fd, true); err != nil {
			unix.Close(pipe[0])
			unix.Close(pipe[1])
			return -1, -1, err
		}
	}
	return pipe[0], pipe[1], nil
}
