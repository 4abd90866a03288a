package workload

import (
	"io"
	"net"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// KeepsAwake reports whether Ringo's ranks keep the Go runtime from going idle between requests.
const KeepsAwake = true

// keepAwake returns a view of conn whose Read sleeps without letting the Go runtime go idle, so that the
// rank resembles a program that computes between its calls.
//
// When a process wakes from idleness, the runtime's monitor thread runs about every 70 µs for 4 ms. If it
// has to take a rank's CPU, that can double the time of a call, and it lasts longer than a sample.
func keepAwake(conn net.Conn) (io.ReadWriter, error) {
	raw, err := conn.(syscall.Conn).SyscallConn()
	if err != nil {
		return nil, err
	}
	return awakeConn{Conn: conn, raw: raw}, nil
}

type awakeConn struct {
	net.Conn
	raw syscall.RawConn
}

func (c awakeConn) Read(b []byte) (int, error) {
	if err := c.raw.Control(waitReadable); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

// waitReadable waits in a system call that the runtime takes for computation. Its preemption signal
// ends that call every 10 ms, which lets the other goroutines run, such as the group's heartbeats.
func waitReadable(fd uintptr) {
	request := unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	for {
		_, _, errno := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&request)), 1, 0, 0, 0, 0)
		if errno != unix.EINTR {
			return // Read reports any error
		}
		runtime.Gosched()
	}
}
