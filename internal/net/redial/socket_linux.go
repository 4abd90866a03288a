package redial

import (
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// socketCopies keeps the sockets of one dial open after package net has closed them, so that their counters can
// be read.
//
// It is safe for concurrent use. If a name has IPv4 and IPv6 addresses, package net dials both in separate
// goroutines (RFC 6555), and returns without waiting for the slower one.
type socketCopies struct {
	mu     sync.Mutex
	fds    map[string]int // by remote address
	closed bool
}

// add copies the descriptor of the socket that dials address. Without a free descriptor, or after close, the dial
// goes on without a copy.
func (s *socketCopies) add(address string, raw syscall.RawConn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}

	// Package net starts over with another socket if the first one has connected to itself.
	if earlier, ok := s.fds[address]; ok {
		unix.Close(earlier)
		delete(s.fds, address)
	}

	if s.fds == nil {
		s.fds = make(map[string]int)
	}
	return raw.Control(func(fd uintptr) {
		if copied, err := unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
			s.fds[address] = copied
		}
	})
}

func (s *socketCopies) close() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, fd := range s.fds {
		unix.Close(fd)
	}
	s.fds = nil
	s.closed = true
}

// receivedNothing reports whether the socket that dialed address is known to have sent a request and received
// no TCP segment. The kernel returns ECONNREFUSED both for a TCP reset and for an ICMP rejection, such as a
// firewall sends. If no segment has arrived, the refusal cannot have been a reset.
func (s *socketCopies) receivedNothing(address string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	fd, ok := s.fds[address]
	if !ok {
		return false
	}
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && info.Segs_out > 0 && info.Segs_in == 0
}
