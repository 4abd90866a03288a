//go:build !race

package hostmem

import "golang.org/x/sys/unix"

// AdviseHuge requests transparent huge pages for the untouched memory of a mem.Block, if it is large
// enough for one. On failure, the block keeps its regular pages.
func AdviseHuge(block []byte) {
	if len(block) >= HugePageSize {
		_ = unix.Madvise(block, unix.MADV_HUGEPAGE)
	}
}
