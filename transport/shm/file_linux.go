package shm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// controlFile is what a team shares, as one member has it: one file, without a name, that holds everything.
// Most of the file is holes.
//
//	headers  of all members, in order
//	boards   of all members
//	ranges   one for each member, from which it takes its segments
//
// No place of a range is used twice, so whoever still writes to a segment that its owner has closed
// changes no other. Each member has opened the file for itself, and locks the byte of its number: the
// system ends the lock with the process.
type controlFile struct {
	cfg         Config
	fd          int
	me          int    // this member's number
	controlSize int    // the length of each, in bytes: whole pages
	mapping     []byte // headers and boards
	controlOff  int    // where the first is
	ranges      int64  // where the first is
	size        int64  // of a range
	taken       int64  // this member's range is used up to here
}

const (
	// sizeSeals is what the file's size is protected by: without it a peer that
	// shrinks the file would make others fault.
	sizeSeals = unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_SEAL
	// maxFileSize is the size of the file in bytes, where the system has files so long.
	maxFileSize = 1 << 60
	// hugePage is the size of large pages, which need the same place in the file and in memory.
	hugePage = 2 << 20
	// eagerReserve is how much of a board exists from the beginning, in bytes: what short messages need. To
	// make all of it would take longer than all else that makes a team.
	eagerReserve = 64 << 10
)

var pageSize = os.Getpagesize()

// roundToPages is the length in bytes of the pages for n bytes, at least one.
func roundToPages(n int) int { return max(1, (n+pageSize-1)/pageSize) * pageSize }

// newFile makes a file for a team.
func newFile(cfg Config, members, controlSize int) (int, error) {
	if err := mem.CheckAvailable(members * controlSize); err != nil {
		return -1, fmt.Errorf("%w: boards of %d ranks: %w", transport.ErrNotSupported, members, err)
	}
	fd, err := -1, error(nil)
	if cfg.Dir == "" {
		fd, err = unix.MemfdCreate("ringo", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	} else if fd, err = unix.Open(cfg.Dir, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600); err == nil {
		err = unix.Fchmod(fd, 0o666) // it has no name: members open it by their descriptor
	}
	if err == nil {
		err = grow(fd)
	}
	if err == nil && cfg.Dir == "" {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, sizeSeals)
	}
	if err == nil {
		err = unix.Fallocate(fd, 0, 0, int64(roundToPages(members*headerSize)))
	}
	if err != nil {
		closeFD(fd)
		return -1, fmt.Errorf("%w: a file in %s for shared memory: %w", transport.ErrNotSupported, cfg.describe(), err)
	}
	return fd, nil
}

// grow gives a file the largest size that it can have. It takes no memory.
func grow(fd int) error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		return err
	}
	if limit.Cur < maxFileSize { // the system would end the process
		return fmt.Errorf("files may have %d bytes only; raise ulimit -f", limit.Cur)
	}
	size := int64(maxFileSize)
	err := unix.Ftruncate(fd, size)
	for ; err == unix.EFBIG && size > 1<<30; err = unix.Ftruncate(fd, size) {
		size /= 2
	}
	return err
}

// openControlFile takes a team's file as the member with the given number, and closes fd. It refuses a file
// that somebody could still shrink.
func openControlFile(cfg Config, fd, me, members, controlSize int) (*controlFile, error) {
	defer closeFD(fd)
	m := &controlFile{cfg: cfg, fd: -1, me: me, controlSize: controlSize, controlOff: roundToPages(members * headerSize)}
	if err := m.open(fd, members); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", transport.ErrNotSupported, err), m.close())
	}
	return m, nil
}

func (m *controlFile) open(fd, members int) (err error) {
	seals, err := unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0)
	if m.cfg.Dir == "" && (err != nil || seals&sizeSeals != sizeSeals) { // other files cannot be sealed
		return fmt.Errorf("%w: shared memory that can still be shrunk", transport.ErrProtocol)
	}
	if m.fd, err = unix.Open(fmt.Sprintf("/proc/self/fd/%d", fd), unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
		return fmt.Errorf("open shared memory once more (ulimit -n? is /proc there?): %w", err)
	}
	var st unix.Stat_t
	if err := unix.Fstat(m.fd, &st); err != nil {
		return err
	}
	mapping := m.controlOff + members*m.controlSize
	m.ranges = int64(mapping+2*hugePage-1) / hugePage * hugePage
	if m.size = (st.Size - m.ranges) / int64(members) / hugePage * hugePage; m.size <= 0 {
		return fmt.Errorf("%w: shared memory of %d bytes for %d boards of %d", transport.ErrProtocol, st.Size, members, m.controlSize)
	}
	m.taken = m.rangeOf(m.me)
	if m.mapping, err = m.mapped(0, mapping); err != nil {
		return err
	}
	if err := m.reserve(int64(m.controlOff+m.me*m.controlSize), min(m.initialReserve(), m.controlSize)); err != nil {
		return err
	}
	_ = unix.Madvise(m.control(m.me)[:min(eagerReserve, m.controlSize)], unix.MADV_POPULATE_WRITE)
	if err := m.lock(unix.F_WRLCK); err != nil {
		return fmt.Errorf("lock shared memory: %w", err)
	}
	return nil
}

// initialReserve is how much of a board has to exist from the beginning: all of it where a page that is missing
// later would end the process. Elsewhere the rest comes when it is used.
func (m *controlFile) initialReserve() int {
	strict, _ := os.ReadFile("/proc/sys/vm/overcommit_memory")
	if m.cfg.Dir != "" || string(strict) == "2\n" { // a place that may be full, or a system that promises no more than it has
		return m.controlSize
	}
	return eagerReserve
}

func (m *controlFile) header(i int) *header { return headerOf(m.mapping[i*headerSize:]) }

// control is member i's board.
func (m *controlFile) control(i int) []byte {
	return m.mapping[m.controlOff+i*m.controlSize:][:m.controlSize:m.controlSize]
}

// rangeOf is where member i's range begins.
func (m *controlFile) rangeOf(i int) int64 { return m.ranges + int64(i)*m.size }

// lock sets this member's lock, or ends it.
func (m *controlFile) lock(kind int16) error {
	return unix.FcntlFlock(uintptr(m.fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: kind, Start: int64(m.me), Len: 1})
}

// alive says that the process of another member still holds its lock.
func (m *controlFile) alive(i int) bool {
	l := unix.Flock_t{Type: unix.F_WRLCK, Start: int64(i), Len: 1}
	return unix.FcntlFlock(uintptr(m.fd), unix.F_OFD_GETLK, &l) != nil || l.Type != unix.F_UNLCK
}

// mapped maps n bytes of the file. Huge pages are a wish.
func (m *controlFile) mapped(off int64, n int) ([]byte, error) {
	b, err := unix.Mmap(m.fd, off, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %d bytes of shared memory: %w; raise the limit on address space (ulimit -v)", n, err)
	}
	_ = unix.Madvise(b, unix.MADV_HUGEPAGE)
	return b, nil
}

// reserveStep is how much is reserved between two looks at how much memory is left: other ranks
// take some at the same time.
const reserveStep = 64 << 20

// reserve makes n bytes of the file exist. More than there is
// is refused here: the kernel would first take all memory from everybody else, and
// then end a process.
func (m *controlFile) reserve(off int64, n int) error {
	for end := off + int64(n); off < end; {
		left := int(end - off)
		var err error
		if n > eagerReserve {
			err = mem.CheckAvailable(left)
		}
		step := min(left, reserveStep)
		if err == nil {
			err = unix.Fallocate(m.fd, 0, off, int64(step))
		}
		switch {
		case err == nil:
			off += int64(step)
		case err != unix.EINTR:
			return fmt.Errorf("%w: reserve %d bytes in %s: %w", transport.ErrNotSupported, n, m.cfg.describe(), err)
		}
	}
	return nil
}

// close gives back all but the segments.
func (m *controlFile) close() error {
	closeFD(m.fd)
	m.fd = -1
	if m.mapping == nil {
		return nil
	}
	err := unix.Munmap(m.mapping)
	m.mapping = nil
	return err
}

// describe is the place of the memory, for people.
func (cfg Config) describe() string {
	if cfg.Dir == "" {
		return "memory"
	}
	var s unix.Statfs_t
	if err := unix.Statfs(filepath.Clean(cfg.Dir), &s); err != nil {
		return cfg.Dir
	}
	return fmt.Sprintf("%s, which has %d bytes free (make it larger: docker run --shm-size, a Kubernetes emptyDir of medium Memory)", cfg.Dir, s.Bavail*uint64(s.Bsize))
}

// withFallbackDir is cfg with Dir filled in where the kernel has no anonymous memory.
func (cfg Config) withFallbackDir() Config {
	if cfg.Dir != "" {
		return cfg
	}
	fd, err := unix.MemfdCreate("ringo", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err == nil {
		unix.Close(fd)
	} else if errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM) {
		cfg.Dir = "/dev/shm"
	}
	return cfg
}

// probed holds the configurations with which this process has shared memory.
var probed atomic.Value

// probe makes a team of one, to find out early that none can be made.
func (cfg Config) probe() error {
	if probed.Load() == cfg {
		return nil
	}
	fd, err := newFile(cfg, 1, pageSize)
	if err != nil {
		return err
	}
	m, err := openControlFile(cfg, fd, 0, 1, pageSize)
	if err != nil {
		return err
	}
	probed.Store(cfg)
	return m.close()
}

// checkDescriptors says whether this process may have n more descriptors. Whoever finds out while a team is made has
// others wait for it.
func checkDescriptors(n int) (err error) {
	fds := make([]int, 0, n)
	for range n {
		fd, failed := unix.Eventfd(0, unix.EFD_CLOEXEC)
		if failed != nil {
			err = fmt.Errorf("%w: no %d descriptors are left to make a team: %w; raise ulimit -n", transport.ErrNotSupported, n, failed)
			break
		}
		fds = append(fds, fd)
	}
	for _, fd := range fds {
		unix.Close(fd)
	}
	return err
}

// closeFD closes a descriptor that there may be.
func closeFD(fd int) {
	if fd >= 0 {
		unix.Close(fd)
	}
}
