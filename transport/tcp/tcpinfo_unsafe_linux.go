package tcp

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// tcpInfo returns the state of a connection, which is all zeros after an error. Unlike unix.GetsockoptTCPInfo, it does not
// allocate, so it may run while data moves.
func tcpInfo(fd int) unix.TCPInfo {
	var info unix.TCPInfo
	size := uint32(unix.SizeofTCPInfo)
	unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.IPPROTO_TCP, unix.TCP_INFO,
		uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
	return info
}
