package hostmem

import (
	"bytes"
	"io/fs"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// collapse synchronously creates a huge page at an aligned address and reports whether it succeeded.
func collapse(address uintptr) bool {
	// HugePageSize is right only for base pages of 4 KiB. With base pages of 64 KiB, for example, a huge page
	// has 512 MiB. The range below would then contain no huge page, and the kernel might report success without
	// doing anything.
	if unix.Getpagesize() != 4<<10 {
		return false
	}

	// Unlike other requests for huge pages, MADV_COLLAPSE overrides the administrator's setting.
	if hugePagesForbidden() {
		return false
	}

	_, _, errno := unix.Syscall(unix.SYS_MADVISE, address, HugePageSize, unix.MADV_COLLAPSE)
	return errno == 0
}

// hugePagesForbidden applies forbidsHugePages to this machine. A process does not notice later changes of the settings.
var hugePagesForbidden = sync.OnceValue(func() bool {
	return forbidsHugePages(os.DirFS("/sys/kernel/mm/transparent_hugepage"))
})

// forbidsHugePages reports whether the kernel's settings say "never", either for all sizes or for HugePageSize.
func forbidsHugePages(settings fs.FS) bool {
	for _, name := range []string{"enabled", "hugepages-2048kB/enabled"} {
		if text, _ := fs.ReadFile(settings, name); bytes.Contains(text, []byte("[never]")) {
			return true
		}
	}
	return false
}
