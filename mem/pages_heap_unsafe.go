//go:build !(linux || darwin || windows) || race

package mem

import (
	"errors"
	"os"
	"unsafe"
)

// mapPages returns n zeroed, page-aligned bytes from the Go heap. They stay aligned because the
// garbage collector does not move heap objects.
func mapPages(n int) ([]byte, error) {
	page := os.Getpagesize()
	b := make([]byte, n+page)
	skip := -int(uintptr(unsafe.Pointer(&b[0]))) & (page - 1) // to the next page boundary
	return b[skip : skip+n : skip+n], nil
}

// unmapPages leaves pages to the garbage collector.
func unmapPages([]byte) error { return nil }

// pinPages returns an error because the Go heap is never pinned.
func pinPages([]byte) error {
	return errors.New("mem: blocks cannot be pinned in this build, which allocates them on the Go heap")
}
