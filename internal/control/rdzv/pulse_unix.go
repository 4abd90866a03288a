//go:build unix

package rdzv

import (
	"net"
	"syscall"
)

// writeDirectly writes b to the socket directly, which bypasses the lock of conn.Write and never blocks. It
// ignores errors: a full socket already has data for the peer, and the reader reports a broken one.
func writeDirectly(conn net.Conn, b byte) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_, _ = syscall.Write(int(fd), []byte{b})
	})
}
