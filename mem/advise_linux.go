//go:build !race

package mem

import "golang.org/x/sys/unix"

// adviseHuge requests transparent huge pages. On failure, the mapping keeps its regular pages.
func adviseHuge(pages []byte) { _ = unix.Madvise(pages, unix.MADV_HUGEPAGE) }
