package hostmem

import "golang.org/x/sys/unix"

// collapse synchronously creates a huge page at an aligned address and reports whether it succeeded.
func collapse(address uintptr) bool {
	// With larger base pages, a huge page exceeds HugePageSize: it has 512 MiB if they have 64 KiB. The kernel
	// may report success for a range that contains none.
	if unix.Getpagesize() != 4<<10 {
		return false
	}

	_, _, errno := unix.Syscall(unix.SYS_MADVISE, address, HugePageSize, unix.MADV_COLLAPSE)
	return errno == 0
}
