//go:build unix && !linux

package stream

import "golang.org/x/sys/unix"

// msghdr is empty because these systems do not use sendmsg and recvmsg.
type msghdr struct{}

// write and read transfer only the first range of the vector. Callers handle short transfers.
func (v *vector) write(fd int) (int, error) { return retry(unix.Write, fd, v.at(0)) }

func (v *vector) read(fd int) (int, error) { return retry(unix.Read, fd, v.at(0)) }

// readPlain reads into b without blocking.
func readPlain(fd int, b []byte) (int, error) { return retry(unix.Read, fd, b) }

// writePlain writes a prefix of b without blocking.
func writePlain(fd int, b []byte) (int, error) { return retry(unix.Write, fd, b) }

// retry repeats call if a signal interrupts it.
func retry(call func(int, []byte) (int, error), fd int, b []byte) (int, error) {
	for {
		n, err := call(fd, b)
		if err != unix.EINTR {
			return max(n, 0), err // n is -1 on error
		}
	}
}
