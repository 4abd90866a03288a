//go:build unix

package rdzv

import "syscall"

// maxSegment fits in the smallest MTU that IPv6 allows, 1280 bytes (RFC 8200, section 5).
const maxSegment = 1200

// limitSegments implements net.Dialer.Control. It keeps the packets small in both directions, so that the store
// can still report the failure of a data connection on a path that drops large ones.
func limitSegments(_, _ string, raw syscall.RawConn) error {
	return raw.Control(func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, maxSegment) // the default works on other paths
	})
}
