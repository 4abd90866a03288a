package tcp

import "golang.org/x/sys/unix"

// useReno selects Reno congestion control, which every kernel has, for a same-host connection.
// Pacing algorithms such as BBR mistake scheduling delays for a slow link and take long to recover
// (see ADR 5). On error, the system default stays in effect.
func useReno(fd int) { unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno") }
