package shm

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/transport"
)

// eagerReserve is the number of bytes of a control segment that Map populates, enough for small
// messages between two ranks. Populating the whole segment would dominate the cost of Map.
const eagerReserve = 64 << 10

// controlFile is one rank's handle to the file that the local ranks share. The i-th of them, in
// ascending order, has local index i:
//
//	0                                     controlOff (page-aligned)
//	| header 0 | header 1 | ... | padding | control segment 0 | control segment 1 | ... |
//	 headerSize                                controlSize
//
// Each rank reopens the file and holds an open file description lock, its liveness lock, on the byte at its
// local index. The kernel releases the lock when the process exits, which lets peers detect its death. The lock
// is advisory and has nothing to do with the contents of that byte.
//
// Pidfds could also reveal a death, but do not work across containers. Robust futexes need a per-thread list
// that libc owns.
type controlFile struct {
	file
	me          int    // this rank's local index
	controlSize int    // bytes per control segment; a multiple of the page size
	controlOff  int    // offset of the first control segment
	mapping     []byte // the whole file
}

// createControlFile creates the control file for the given number of ranks and returns its
// descriptor.
func createControlFile(cfg Config, ranks, controlSize int) (int, error) {
	if err := hostmem.CheckAvailable(ranks * controlSize); err != nil {
		return -1, fmt.Errorf("%w: control segments for %d ranks: %w", transport.ErrNotSupported, ranks, err)
	}

	// Reserve only the headers. Each rank reserves its own control segment in open.
	controlOff := roundToPages(ranks * headerSize)
	f, err := createFile(cfg, int64(controlOff+ranks*controlSize))
	if err != nil {
		return -1, err
	}
	if err := f.reserve(0, controlOff); err != nil {
		closeFD(f.fd)
		return -1, err
	}
	return f.fd, nil
}

// openControlFile validates, maps and locks the control file as local rank me. It closes fd.
func openControlFile(cfg Config, fd, me, ranks, controlSize int) (*controlFile, error) {
	defer closeFD(fd)
	c := &controlFile{
		file:        file{cfg: cfg, fd: -1},
		me:          me,
		controlSize: controlSize,
		controlOff:  roundToPages(ranks * headerSize),
	}
	if err := c.open(fd, ranks); err != nil {
		closeErr := c.close()
		return nil, errors.Join(fmt.Errorf("%w: %w", transport.ErrNotSupported, err), closeErr)
	}
	return c, nil
}

// open does the work of openControlFile. After an error, the caller must close c.
func (c *controlFile) open(fd, ranks int) error {
	received := file{cfg: c.cfg, fd: fd}
	st, err := received.stat()
	if err != nil {
		return err
	}
	size := c.segmentOffset(ranks)
	if st.Size < int64(size) {
		return fmt.Errorf("%w: control file has %d bytes, want %d for %d ranks", transport.ErrProtocol, st.Size, size, ranks)
	}

	// A descriptor from the leader shares the leader's open file description, and with it its lock.
	// Only opening the file again gives this rank a description of its own.
	c.fd, err = unix.Open(fmt.Sprintf("/proc/self/fd/%d", fd), unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("reopen control file: %w; check ulimit -n and that /proc is mounted", err)
	}
	c.mapping, err = c.mmap(0, size)
	if err != nil {
		return err
	}

	reserved := min(c.initialReserve(), c.controlSize)
	if err := c.reserve(int64(c.segmentOffset(c.me)), reserved); err != nil {
		return err
	}
	populated := min(eagerReserve, c.controlSize)
	_ = populate(c.control(c.me)[:populated])

	if err := c.lock(unix.F_WRLCK); err != nil {
		return fmt.Errorf("lock control file: %w", err)
	}

	// Check that the lock is visible through another file description, as it must be to a peer. If the kernel
	// reports success without really locking, peers would take this rank for dead.
	if !received.alive(c.me) {
		return errors.New("lock control file: open file description locks have no effect")
	}
	return nil
}

// initialReserve returns how many bytes of a control segment to reserve up front. That is all of
// it if a later page fault could fail with SIGBUS: in a file system that can fill up, or under
// strict overcommit accounting.
func (c *controlFile) initialReserve() int {
	overcommit, _ := os.ReadFile("/proc/sys/vm/overcommit_memory")
	strictOvercommit := string(overcommit) == "2\n"
	if c.cfg.Dir != "" || strictOvercommit {
		return c.controlSize
	}
	return eagerReserve
}

// header returns the header of local rank i.
func (c *controlFile) header(i int) *header { return headerOf(c.mapping[i*headerSize:]) }

// segmentOffset returns the offset of the control segment of local rank i.
func (c *controlFile) segmentOffset(i int) int { return c.controlOff + i*c.controlSize }

// control returns the control segment of local rank i.
func (c *controlFile) control(i int) []byte {
	return c.mapping[c.segmentOffset(i):][:c.controlSize:c.controlSize]
}

// lock acquires (F_WRLCK) or releases (F_UNLCK) this rank's liveness lock.
func (c *controlFile) lock(kind int16) error {
	lock := unix.Flock_t{Type: kind, Start: int64(c.me), Len: 1}
	return unix.FcntlFlock(uintptr(c.fd), unix.F_OFD_SETLK, &lock)
}

// alive reports whether the peer with local index i still holds its liveness lock on the control file f.
func (f file) alive(i int) bool {
	// F_OFD_GETLK changes the type to F_UNLCK if nothing would prevent taking this lock.
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: int64(i), Len: 1}
	if err := unix.FcntlFlock(uintptr(f.fd), unix.F_OFD_GETLK, &lock); err != nil {
		return true // no evidence of a death
	}
	return lock.Type != unix.F_UNLCK
}

// close closes and unmaps the file, as far as open has succeeded.
func (c *controlFile) close() error {
	closeFD(c.fd)
	c.fd = -1

	if c.mapping == nil {
		return nil
	}
	err := unix.Munmap(c.mapping)
	c.mapping = nil
	return err
}
