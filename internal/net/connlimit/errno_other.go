//go:build !windows

package connlimit

import "syscall"

// Errors of socket calls, for use with errors.Is. They have other numbers on Windows.
const (
	ErrAddrInUse = syscall.EADDRINUSE
	ErrRefused   = syscall.ECONNREFUSED
	ErrReset     = syscall.ECONNRESET
)

const errAddrNotAvailable = syscall.EADDRNOTAVAIL
