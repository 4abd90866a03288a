package hostmem

// HugePageSize is the size of a huge page, in bytes.
const HugePageSize = 2 << 20

// Collapse asks the kernel to back the given address with a huge page (MADV_COLLAPSE, Linux 6.1 or later), and reports
// whether it did. The page becomes resident as a whole. Addresses and contents do not change, so the memory may be in use,
// and it is harmless if the memory has been freed. The call takes one to a few milliseconds.
// It does nothing if transparent huge pages are set to "never".
func Collapse(address uintptr) bool { return collapse(address &^ (HugePageSize - 1)) }
