package mem

import "golang.org/x/sys/unix"

// collapse synchronously merges pages into a huge page and reports whether it succeeded.
func collapse(pages []byte) bool { return unix.Madvise(pages, unix.MADV_COLLAPSE) == nil }
