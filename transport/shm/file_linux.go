package shm

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/sys/hostmem"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	// sizeSeals fix the size of a memfd. Without them a peer could truncate the file and cause
	// SIGBUS in other processes.
	sizeSeals = unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_SEAL
	// reserveStep is the number of bytes reserved between checks of the available memory, which
	// other ranks consume concurrently.
	reserveStep = 64 << 20
)

var pageSize = os.Getpagesize()

// roundToPages rounds n up to a multiple of the page size, and to at least one page.
func roundToPages(n int) int {
	pages := (n + pageSize - 1) / pageSize
	return max(1, pages) * pageSize
}

// file is a sparse, unnamed file that backs shared memory.
type file struct {
	cfg Config
	fd  int
}

// createFile creates a file of the given size in bytes, and seals it if it is a memfd.
func createFile(cfg Config, size int64) (file, error) {
	var fd int
	var err error
	if cfg.Dir == "" {
		fd, err = createSealedMemfd(size)
	} else {
		fd, err = createTempFile(cfg.Dir, size)
	}
	if err == nil {
		return file{cfg: cfg, fd: fd}, nil
	}

	if err == unix.EMFILE {
		err = fmt.Errorf("%w; raise ulimit -n", err)
	}
	return file{}, fmt.Errorf("%w: create shared-memory file in %s: %w", transport.ErrNotSupported, cfg.describe(), err)
}

// createMemfd creates an empty memfd that can be sealed.
func createMemfd() (fd int, err error) {
	return unix.MemfdCreate("ringo", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
}

// createSealedMemfd creates a memfd whose size cannot change.
func createSealedMemfd(size int64) (int, error) {
	fd, err := createMemfd()
	if err != nil {
		return -1, err
	}
	if err := resize(fd, size); err != nil {
		closeFD(fd)
		return -1, err
	}
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, sizeSeals); err != nil {
		closeFD(fd)
		return -1, err
	}
	return fd, nil
}

// createTempFile creates an unnamed file in dir.
func createTempFile(dir string, size int64) (int, error) {
	fd, err := unix.Open(dir, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return -1, err
	}

	// Let ranks of other users reopen the file. It has no path, so they need its descriptor for that.
	if err := unix.Fchmod(fd, 0o666); err != nil {
		closeFD(fd)
		return -1, err
	}
	if err := resize(fd, size); err != nil {
		closeFD(fd)
		return -1, err
	}
	return fd, nil
}

// maxFileSize returns RLIMIT_FSIZE in bytes. It applies to sparse and memory-backed files too.
func maxFileSize() int64 {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit); err != nil {
		return math.MaxInt64
	}
	return int64(min(limit.Cur, math.MaxInt64))
}

// resize sets the size of a file. A size above 1 GiB, such as that of an arena, is halved until the
// file system accepts it.
func resize(fd int, size int64) error {
	if limit := maxFileSize(); limit < size { // ftruncate would raise SIGXFSZ
		return fmt.Errorf("need %d bytes, but file size is limited to %d; raise ulimit -f", size, limit)
	}

	err := unix.Ftruncate(fd, size)
	for err == unix.EFBIG && size > 1<<30 {
		size /= 2
		err = unix.Ftruncate(fd, size)
	}
	return err
}

// stat returns the file's status. It rejects a file that should be sealed and is not.
func (f file) stat() (unix.Stat_t, error) {
	isMemfd := f.cfg.Dir == "" // no other file can be sealed
	if isMemfd && !f.sealed() {
		return unix.Stat_t{}, fmt.Errorf("%w: shared-memory file is not sealed; set Config.Dir on all ranks or none",
			transport.ErrProtocol)
	}

	var st unix.Stat_t
	err := unix.Fstat(f.fd, &st)
	return st, err
}

// sealed reports whether the file has all of sizeSeals.
func (f file) sealed() bool {
	seals, err := unix.FcntlInt(uintptr(f.fd), unix.F_GET_SEALS, 0)
	return err == nil && seals&sizeSeals == sizeSeals
}

// mmap maps n bytes at off, with huge pages if possible.
func (f file) mmap(off int64, n int) ([]byte, error) {
	b, err := unix.Mmap(f.fd, off, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %d bytes of shared memory: %w; raise the limit on address space (ulimit -v)", n, err)
	}
	_ = unix.Madvise(b, unix.MADV_HUGEPAGE)
	return b, nil
}

// reserve allocates backing memory for n bytes at off. It checks the available memory first,
// because fallocate would trigger the OOM killer instead of failing.
func (f file) reserve(off int64, n int) error {
	fail := func(err error) error {
		return fmt.Errorf("%w: reserve %d bytes in %s: %w", transport.ErrNotSupported, n, f.cfg.describe(), err)
	}

	end := off + int64(n)
	for off < end {
		left := int(end - off)
		if n > eagerReserve { // smaller reservations are not worth the cost of the check
			if err := hostmem.CheckAvailable(left); err != nil {
				return fail(err)
			}
		}

		step := int64(min(left, reserveStep))
		err := unix.Fallocate(f.fd, 0, off, step)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return fail(err)
		}
		off += step
	}
	return nil
}

// punchHole releases the backing memory of n bytes at off, if the file system supports it. Shared
// mappings of the range then read zeros.
func (f file) punchHole(off int64, n int) {
	_ = unix.Fallocate(f.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, int64(n))
}

// describe returns the location of shared-memory files for use in error messages.
func (cfg Config) describe() string {
	if cfg.Dir == "" {
		return "memory"
	}
	var s unix.Statfs_t
	if err := unix.Statfs(filepath.Clean(cfg.Dir), &s); err != nil {
		return cfg.Dir
	}
	return fmt.Sprintf("%s, which has %d bytes free (enlarge it with docker run --shm-size "+
		"or a Kubernetes emptyDir with medium Memory)", cfg.Dir, s.Bavail*uint64(s.Bsize))
}

// withFallbackDir returns cfg with Dir set to /dev/shm if it is empty and memfd is unavailable.
func (cfg Config) withFallbackDir(log *slog.Logger) Config {
	if cfg.Dir != "" {
		return cfg
	}
	fd, err := createMemfd()
	if err == nil {
		unix.Close(fd)
		return cfg
	}

	// Only an old kernel or a security policy is a reason to fall back. probe reports other errors.
	if isRefusal(err) {
		cfg.Dir = "/dev/shm"
		log.Info("shm: memfd_create is unavailable, falling back to /dev/shm", "cause", err)
	}
	return cfg
}

// isRefusal reports whether a valid system call has failed because the kernel lacks it or a policy forbids it.
func isRefusal(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, os.ErrPermission) || errors.Is(err, unix.EINVAL)
}

// probed holds the last Config for which probe succeeded.
var probed atomic.Value

// probe creates an arena and a control file, so that Open fails early if shared memory is unusable.
func (cfg Config) probe() error {
	if probed.Load() == cfg {
		return nil
	}

	a, err := processArena(cfg)
	if err != nil {
		return err
	}
	a.release()

	const ranks, me = 1, 0
	fd, err := createControlFile(cfg, ranks, pageSize)
	if err != nil {
		return err
	}
	c, err := openControlFile(cfg, fd, me, ranks, pageSize)
	if err != nil {
		return err
	}
	probed.Store(cfg)
	return c.close()
}

// checkDescriptors returns an error unless the process can open n more descriptors. A rank that
// ran out in the middle of Map could not accept connections and would leave its peers waiting.
func checkDescriptors(n int) error {
	fds := make([]int, 0, n)
	defer func() { closeFD(fds...) }()

	for range n {
		fd, err := openPlaceholderFD()
		if err != nil {
			return fmt.Errorf("%w: need %d free file descriptors, have %d: %w; raise ulimit -n",
				transport.ErrNotSupported, n, len(fds), err)
		}
		fds = append(fds, fd)
	}
	return nil
}

// openPlaceholderFD returns a descriptor whose only purpose is to count against RLIMIT_NOFILE.
func openPlaceholderFD() (int, error) { return unix.Eventfd(0, unix.EFD_CLOEXEC) }

// closeFD closes the given descriptors, skipping negative ones.
func closeFD(fds ...int) {
	for _, fd := range fds {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}
