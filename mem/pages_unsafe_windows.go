//go:build !race

package mem

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/windows"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
)

// mapPages maps n zeroed bytes. Windows does not overcommit, so it fails if memory is short.
func mapPages(n int) ([]byte, error) {
	address, err := windows.VirtualAlloc(0, uintptr(n), windows.MEM_RESERVE|windows.MEM_COMMIT, windows.PAGE_READWRITE)
	if err != nil {
		return nil, err
	}
	start := unsafe.Add(nil, address) // outside the Go heap
	return unsafe.Slice((*byte)(start), n), nil
}

// unmapPages unmaps, and thereby unpins, memory from mapPages.
func unmapPages(pages []byte) error {
	return windows.VirtualFree(uintptr(unsafe.Pointer(&pages[0])), 0, windows.MEM_RELEASE)
}

// pinPages locks pages in RAM until they are unmapped.
func pinPages(pages []byte) error {
	err := windows.VirtualLock(uintptr(unsafe.Pointer(&pages[0])), uintptr(len(pages)))
	if err == nil {
		return nil
	}
	return fmt.Errorf("mem: VirtualLock of %v: %w; raise the process's minimum working set with SetProcessWorkingSetSize",
		bytesize.Format(len(pages)), err)
}
