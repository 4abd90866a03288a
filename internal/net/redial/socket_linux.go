package redial

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// A socketCopy keeps a socket open after package net has closed it, so that its counters can be read.
type socketCopy struct {
	fd    int
	valid bool
}

// open copies the descriptor. Without a free descriptor, the dial goes on without a copy.
func (s *socketCopy) open(raw syscall.RawConn) error {
	s.close() // package net may start over with another socket
	return raw.Control(func(fd uintptr) {
		var err error
		s.fd, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0)
		s.valid = err == nil
	})
}

func (s *socketCopy) close() {
	if s.valid {
		unix.Close(s.fd)
		s.valid = false
	}
}

// receivedNothing reports whether the socket is known to have sent a request and received no TCP segment. Its
// refusal was then an ICMP message, which has the same error number as a reset.
func (s *socketCopy) receivedNothing() bool {
	if !s.valid {
		return false
	}
	info, err := unix.GetsockoptTCPInfo(s.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && info.Segs_out > 0 && info.Segs_in == 0
}
