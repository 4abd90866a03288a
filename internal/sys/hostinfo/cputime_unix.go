//go:build unix

package hostinfo

import (
	"syscall"
	"time"
)

// CPUTime returns the user and system CPU time of this process, and whether it is known.
func CPUTime() (time.Duration, bool) {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0, false
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), true
}
