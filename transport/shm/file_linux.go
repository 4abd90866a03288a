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

	"github.com/ringo-ccl/ringo/mem"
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
func roundToPages(n int) int { return max(1, (n+pageSize-1)/pageSize) * pageSize }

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
		fd, err = unix.MemfdCreate("ringo", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	} else if fd, err = unix.Open(cfg.Dir, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600); err == nil {
		err = unix.Fchmod(fd, 0o666) // lets ranks of other users reopen it; it has no path
	}
	if err == nil {
		err = resize(fd, size)
	}
	if err == nil && cfg.Dir == "" {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, sizeSeals)
	}
	if err != nil {
		closeFD(fd)
		if err == unix.EMFILE {
			err = fmt.Errorf("%w; raise ulimit -n", err)
		}
		return file{}, fmt.Errorf("%w: create shared-memory file in %s: %w", transport.ErrNotSupported, cfg.describe(), err)
	}
	return file{cfg, fd}, nil
}

// maxFileSize returns RLIMIT_FSIZE in bytes. It applies to sparse and memory-backed files too.
func maxFileSize() int64 {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_FSIZE, &limit) != nil {
		return math.MaxInt64
	}
	return int64(min(limit.Cur, math.MaxInt64))
}

// resize sets the size of a file. A size above 1 GiB is halved until the file system accepts it.
func resize(fd int, size int64) error {
	if limit := maxFileSize(); limit < size { // ftruncate would raise SIGXFSZ
		return fmt.Errorf("need %d bytes, but file size is limited to %d; raise ulimit -f", size, limit)
	}
	err := unix.Ftruncate(fd, size)
	for ; err == unix.EFBIG && size > 1<<30; err = unix.Ftruncate(fd, size) {
		size /= 2
	}
	return err
}

// stat returns the file's status. It rejects a file that should be sealed and is not.
func (f file) stat() (st unix.Stat_t, err error) {
	if f.cfg.Dir == "" { // only a memfd can be sealed
		if seals, err := unix.FcntlInt(uintptr(f.fd), unix.F_GET_SEALS, 0); err != nil || seals&sizeSeals != sizeSeals {
			return st, fmt.Errorf("%w: shared-memory file is not sealed; set Config.Dir on all ranks or none",
				transport.ErrProtocol)
		}
	}
	err = unix.Fstat(f.fd, &st)
	return st, err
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
	for end := off + int64(n); off < end; {
		left := int(end - off)
		var err error
		if n > eagerReserve {
			err = mem.CheckAvailable(left)
		}
		step := min(left, reserveStep)
		if err == nil {
			err = unix.Fallocate(f.fd, 0, off, int64(step))
		}
		switch {
		case err == nil:
			off += int64(step)
		case err != unix.EINTR:
			return fmt.Errorf("%w: reserve %d bytes in %s: %w", transport.ErrNotSupported, n, f.cfg.describe(), err)
		}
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
	fd, err := unix.MemfdCreate("ringo", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err == nil {
		unix.Close(fd)
	} else if errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM) {
		cfg.Dir = "/dev/shm"
		log.Info("shm: memfd_create is unavailable, falling back to /dev/shm", "cause", err)
	}
	return cfg
}

// probed holds the last Config for which probe succeeded.
var probed atomic.Value

// probe creates both kinds of file, so that Open fails early if shared memory is unusable.
func (cfg Config) probe() error {
	if probed.Load() == cfg {
		return nil
	}
	a, err := processArena(cfg)
	if err != nil {
		return err
	}
	a.release()
	fd, err := createControlFile(cfg, 1, pageSize)
	if err != nil {
		return err
	}
	c, err := openControlFile(cfg, fd, 0, 1, pageSize)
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
		fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC)
		if err != nil {
			return fmt.Errorf("%w: need %d free file descriptors, have %d: %w; raise ulimit -n",
				transport.ErrNotSupported, n, len(fds), err)
		}
		fds = append(fds, fd)
	}
	return nil
}

// closeFD closes the given descriptors, skipping negative ones.
func closeFD(fds ...int) {
	for _, fd := range fds {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}
