//go:build unix

package rdzv

import (
	"io/fs"
	"os"
	"syscall"
)

// ownerOf returns the UID of a file's owner, or unknownOwner.
func ownerOf(info fs.FileInfo) int {
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(stat.Uid)
	}
	return unknownOwner
}

// tryLock takes an exclusive lock on f without blocking. Closing f releases the lock.
func tryLock(f *os.File) error {
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
}
