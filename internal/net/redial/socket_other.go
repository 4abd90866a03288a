//go:build !linux

package redial

import "syscall"

// A socketCopy does nothing on systems other than Linux.
type socketCopy struct{}

func (*socketCopy) open(syscall.RawConn) error { return nil }
func (*socketCopy) close()                     {}
func (*socketCopy) receivedNothing() bool      { return false }
