//go:build !unix

package rdzv

import "syscall"

// limitSegments does nothing on systems other than Unix.
func limitSegments(_, _ string, _ syscall.RawConn) error { return nil }
