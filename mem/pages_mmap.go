//go:build (linux || darwin) && !race

package mem

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
)

// mapPages maps n zeroed bytes. n must be a multiple of the page size.
func mapPages(n int) ([]byte, error) {
	return unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
}

// unmapPages unmaps, and thereby unpins, memory from mapPages.
func unmapPages(pages []byte) error { return unix.Munmap(pages) }

// pinPages locks pages in RAM until they are unmapped.
func pinPages(pages []byte) error {
	err := unix.Mlock(pages)
	if err == nil {
		return nil
	}
	return fmt.Errorf("mem: mlock of %v: %w; RLIMIT_MEMLOCK is %s; raise it with memlock in "+
		"/etc/security/limits.conf, LimitMEMLOCK= in the systemd unit, or --ulimit memlock=-1 for a container",
		bytesize.Format(len(pages)), err, memlockLimit())
}

// memlockLimit formats the soft RLIMIT_MEMLOCK for an error message.
func memlockLimit() string {
	var r unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &r); err != nil {
		return "unknown"
	}
	if r.Cur > 1<<62 { // RLIM_INFINITY is 2⁶⁴-1 on Linux and 2⁶³-1 on macOS
		return "unlimited"
	}
	return bytesize.Format(int(r.Cur))
}
