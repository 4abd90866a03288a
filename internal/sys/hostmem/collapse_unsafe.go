package hostmem

import "unsafe"

// HugePageSize is the size of a huge page, in bytes.
const HugePageSize = 2 << 20

// Collapse asks the kernel to back b[off] with a huge page (MADV_COLLAPSE, Linux 6.1
// or later), and reports whether it did. The page may extend beyond b, and becomes resident as a whole.
// Addresses and contents do not change, so the memory may be in use. The call takes one to a few milliseconds.
func Collapse(b []byte, off int) bool {
	if off < 0 || off >= len(b) {
		return false
	}

	address := uintptr(unsafe.Pointer(&b[off]))
	pageStart := address &^ (HugePageSize - 1)
	return collapse(pageStart)
}
