package ddp

import (
	"os"

	"golang.org/x/sys/unix"
)

// startWriteback makes the kernel begin to store what has been written to f, without waiting for that.
func startWriteback(f *os.File) {
	_ = unix.SyncFileRange(int(f.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE) // Sync does the same, and reports errors
}
