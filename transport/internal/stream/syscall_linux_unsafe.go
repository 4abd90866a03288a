//go:build linux

package stream

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// msghdr holds the argument of sendmsg and recvmsg.
type msghdr struct{ hdr unix.Msghdr }

// write sends the vector without blocking. A raw system call is therefore safe, and it skips the Go
// scheduler's bookkeeping, which dominates the cost for small messages.
func (v *vector) write(fd int) (int, error) {
	return v.call(unix.SYS_SENDMSG, fd, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
}

// read fills the vector without blocking.
func (v *vector) read(fd int) (int, error) {
	return v.call(unix.SYS_RECVMSG, fd, unix.MSG_DONTWAIT)
}

// call performs sendmsg or recvmsg, and repeats it if a signal interrupts it.
func (v *vector) call(trap uintptr, fd int, flags uintptr) (int, error) {
	v.msg.hdr.Iov = &v.iov[0]
	v.msg.hdr.SetIovlen(len(v.iov))

	for {
		n, _, errno := syscall.RawSyscall(trap, uintptr(fd), uintptr(unsafe.Pointer(&v.msg.hdr)), flags)
		if errno != unix.EINTR {
			return max(int(n), 0), errnoErr(errno) // n is -1 on error
		}
	}
}

// readPlain reads into b without blocking. For small sizes it is cheaper than a vectored read.
func readPlain(fd int, b []byte) (int, error) {
	return plain(unix.SYS_RECVFROM, fd, b, unix.MSG_DONTWAIT)
}

// writePlain writes a prefix of b without blocking. It returns EAGAIN if the socket is full.
func writePlain(fd int, b []byte) (int, error) {
	return plain(unix.SYS_SENDTO, fd, b, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
}

// plain performs sendto or recvfrom without an address, and repeats it if a signal interrupts it.
func plain(trap uintptr, fd int, b []byte, flags uintptr) (int, error) {
	for {
		n, _, errno := syscall.RawSyscall6(trap,
			uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)), flags, 0, 0)
		if errno != unix.EINTR {
			return max(int(n), 0), errnoErr(errno) // n is -1 on error
		}
	}
}

// errnoErr converts errno to an error, or nil for 0. The common case EAGAIN does not allocate.
func errnoErr(errno syscall.Errno) error {
	switch errno {
	case 0:
		return nil
	case unix.EAGAIN:
		return unix.EAGAIN
	}
	return errno
}

// currentCPU returns the CPU that the calling thread is running on, or -1.
func currentCPU() int {
	var cpu uint32
	_, _, errno := unix.RawSyscall(unix.SYS_GETCPU, uintptr(unsafe.Pointer(&cpu)), 0, 0)
	if errno != 0 {
		return -1
	}
	return int(cpu)
}
