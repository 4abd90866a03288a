package connlimit

import "golang.org/x/sys/windows"

// Errors of socket calls, for use with errors.Is. Windows never returns syscall.EADDRINUSE and the like.
const (
	ErrAddrInUse = windows.WSAEADDRINUSE
	ErrRefused   = windows.WSAECONNREFUSED
	ErrReset     = windows.WSAECONNRESET
)

const errAddrNotAvailable = windows.WSAEADDRNOTAVAIL
