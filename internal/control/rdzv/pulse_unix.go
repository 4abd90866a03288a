//go:build unix

package rdzv

import (
	"net"
	"syscall"
)

// writePulse writes to the socket directly, which bypasses the lock of conn.Write and never blocks. It
// ignores errors: a full socket already has data for the peer, and the reader reports a broken one.
func writePulse(conn net.Conn) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_, _ = syscall.Write(int(fd), []byte{pulseByte})
	})
}
