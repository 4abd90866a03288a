//go:build unix

package notify

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// IDOf returns the ID of the file that is open as descriptor.
func IDOf(descriptor int) (FileID, error) {
	var stat unix.Stat_t
	err := unix.Fstat(descriptor, &stat)
	return idFromStat(&stat), err
}

func idFromStat(stat *unix.Stat_t) FileID {
	return FileID{Device: uint64(stat.Dev), Inode: stat.Ino} //nolint:unconvert // the type of Dev depends on the platform
}

func (h Handle) open() (*os.File, error) {
	if id, err := IDOf(h.Descriptor); err == nil && id == h.ID {
		// The caller closes the result, and later reports need the inherited descriptor again.
		duplicate, err := unix.FcntlInt(uintptr(h.Descriptor), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return nil, fmt.Errorf("duplicate descriptor %d: %w", h.Descriptor, err)
		}
		return os.NewFile(uintptr(duplicate), h.Path), nil
	}

	var stat unix.Stat_t
	if err := unix.Stat(h.Path, &stat); err != nil || idFromStat(&stat) != h.ID {
		return nil, fmt.Errorf("neither descriptor %d nor %s leads to the file of ringo run; "+
			"make the wrapper of this program pass that descriptor on", h.Descriptor, h.Path)
	}
	return os.OpenFile(h.Path, os.O_RDWR|os.O_APPEND, 0)
}
