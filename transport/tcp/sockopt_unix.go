//go:build unix && !linux

package tcp

import "time"

// ackState never reports a stall on systems other than Linux.
func ackState(fd int) (acknowledged uint64, unacked bool) { return 0, false }

// acknowledge is a no-op on systems other than Linux.
func acknowledge(fd int) {}

// useReno is a no-op on systems other than Linux.
func useReno(fd int) {}

// limitBackoff is a no-op on systems other than Linux.
func limitBackoff(fd int, d time.Duration) {}
