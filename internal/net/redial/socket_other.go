//go:build !linux

package redial

import "syscall"

// socketCopies does nothing on systems other than Linux.
type socketCopies struct{}

func (*socketCopies) add(string, syscall.RawConn) error { return nil }
func (*socketCopies) close()                            {}
func (*socketCopies) receivedNothing(string) bool       { return false }
