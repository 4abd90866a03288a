package lane

import (
	"encoding/binary"

	"golang.org/x/sys/unix"
)

// The file pagemap has an entry for each page of the address space; see proc_pid_pagemap(5).
const (
	pagemapEntrySize = 8

	pagePresent        = 1 << 63
	pageFileOrShared   = 1 << 61
	pageWriteProtected = 1 << 57 // by userfaultfd(2)
)

// isResidentAndPrivate reports whether all pages of b, which is not empty, are in memory and belong to no file. It touches
// none of them. It returns false if it cannot find out.
func isResidentAndPrivate(b []byte) bool {
	fd, err := unix.Open("/proc/self/pagemap", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)

	size := uintptr(unix.Getpagesize())
	firstPage := int64(addressOf(b) / size)
	lastPage := int64((addressOf(b) + uintptr(len(b)-1)) / size)

	var buffer [512 * pagemapEntrySize]byte
	for off, end := firstPage*pagemapEntrySize, (lastPage+1)*pagemapEntrySize; off < end; off += int64(len(buffer)) {
		entries := buffer[:min(int64(len(buffer)), end-off)]
		if n, err := unix.Pread(fd, entries, off); err != nil || n != len(entries) {
			return false
		}

		for ; len(entries) > 0; entries = entries[pagemapEntrySize:] {
			if binary.NativeEndian.Uint64(entries)&(pagePresent|pageFileOrShared|pageWriteProtected) != pagePresent {
				return false
			}
		}
	}
	return true
}
