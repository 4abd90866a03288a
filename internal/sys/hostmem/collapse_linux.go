package hostmem

import "golang.org/x/sys/unix"

// collapse synchronously creates a huge page at an aligned address and reports whether it succeeded.
func collapse(address uintptr) bool {
	// HugePageSize is right only for base pages of 4 KiB. With base pages of 64 KiB, for example, a huge page
	// has 512 MiB. The range below would then contain no huge page, and the kernel might report success without
	// doing anything.
	if unix.Getpagesize() != 4<<10 {
		return false
	}

	_, _, errno := unix.Syscall(unix.SYS_MADVISE, address, HugePageSize, unix.MADV_COLLAPSE)
	return errno == 0
}
