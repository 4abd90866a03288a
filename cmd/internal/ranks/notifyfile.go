package ranks

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/control/notify"
)

// A notifyFile is the launcher's end of the file in which one process reports its part; see package notify. It is
// safe for concurrent use. A nil notifyFile has the zero state.
//
// A job may run for weeks, during which the temporary directory can be cleaned or fill up. The file therefore
// exists only in memory, and its path leads through this process's descriptor in /proc. A host without these
// features gets a temporary file instead. That is read and written through descriptors too, so it may be deleted.
//
// Locking a temporary file would stop systemd-tmpfiles from deleting it, but would help against neither rm
// nor a full disk. A socket could not replace the file, because launch scripts need one. Nor could the
// membership record in the store, which does not show a rank that fails after it has called Close.
type notifyFile struct {
	path        string // at which other processes can open the file
	isTemporary bool   // path must be removed

	mu   sync.Mutex
	file *os.File     // nil once it is closed
	size int64        // of the text from which last was parsed
	last notify.State // as of the latest successful read
}

// newNotifyFile creates the file for the process that cmd is about to start as rank, and adds it to cmd.
func newNotifyFile(tempDir string, rank int, cmd *exec.Cmd) (*notifyFile, error) {
	n, err := createNotifyFile(tempDir)
	if err != nil {
		return nil, fmt.Errorf("create RINGO_NOTIFY_FILE: %w; set TMPDIR to a writable directory", err)
	}
	if err := n.passTo(rank, cmd); err != nil {
		n.close()
		return nil, fmt.Errorf("pass RINGO_NOTIFY_FILE to the process: %w", err)
	}
	return n, nil
}

func createNotifyFile(tempDir string) (*notifyFile, error) {
	const name = "ringo-notify"
	if file, err := createInMemory(name); err == nil {
		if path, ok := ProcPath(file); ok {
			return &notifyFile{file: file, path: path}, nil
		}
		file.Close()
	}

	file, err := os.CreateTemp(tempDir, name+"-")
	if err != nil {
		return nil, err
	}
	return &notifyFile{file: file, path: file.Name(), isTemporary: true}, nil
}

// ProcPath returns a path at which other processes of this user can open file for as long as this process keeps it
// open, even if the file is in no directory. It reports false if this host has no suitable /proc.
func ProcPath(file *os.File) (path string, ok bool) {
	path = fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), file.Fd())
	return path, IsAt(file, path)
}

// IsAt reports whether path leads to the open file.
func IsAt(file *os.File, path string) bool {
	opened, err := file.Stat()
	if err != nil {
		return false
	}
	found, err := os.Stat(path)
	return err == nil && os.SameFile(opened, found)
}

// passTo gives cmd the path of the file and a descriptor for it; see notify.Handle.
func (n *notifyFile) passTo(rank int, cmd *exec.Cmd) error {
	descriptor := int(n.file.Fd())
	if _, err := unix.FcntlInt(uintptr(descriptor), unix.F_SETFL, unix.O_APPEND); err != nil {
		return err
	}
	id, err := notify.IDOf(descriptor)
	if err != nil {
		return err
	}

	// The ranks inherit the descriptors that the user has given to the launcher, as in "ringo run ./train 3>log".
	// ExtraFiles are numbered from 3 and would replace them, so they become ExtraFiles too.
	const firstExtra = 3
	for isInherited(firstExtra + len(cmd.ExtraFiles)) {
		if err := addExtraFile(cmd, firstExtra+len(cmd.ExtraFiles)); err != nil {
			return err
		}
	}
	handle := notify.Handle{Path: n.path, Descriptor: firstExtra + len(cmd.ExtraFiles), ID: id, Rank: rank}
	if err := addExtraFile(cmd, descriptor); err != nil {
		return err
	}

	cmd.Env = append(cmd.Env, notify.Variable+"="+n.path, notify.HandleVariable+"="+handle.String())
	return nil
}

// isInherited reports whether descriptor is open, and stays open in child processes.
func isInherited(descriptor int) bool {
	flags, err := unix.FcntlInt(uintptr(descriptor), unix.F_GETFD, 0)
	return err == nil && flags&unix.FD_CLOEXEC == 0
}

// addExtraFile appends a duplicate of descriptor to cmd.ExtraFiles, which are closed once the process has started.
func addExtraFile(cmd *exec.Cmd, descriptor int) error {
	duplicate, err := unix.FcntlInt(uintptr(descriptor), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	cmd.ExtraFiles = append(cmd.ExtraFiles, os.NewFile(uintptr(duplicate), "inherited"))
	return nil
}

// state returns the last state that the process has reported. If the file is closed or cannot be read, that is
// the result of the previous call, because a member must not turn into a process that has never joined.
func (n *notifyFile) state() notify.State {
	if n == nil {
		return notify.State{}
	}
	n.mu.Lock()
	defer n.mu.Unlock()

	if n.file == nil {
		return n.last
	}
	info, err := n.file.Stat()
	if err != nil || info.Size() == n.size {
		return n.last
	}
	text, err := io.ReadAll(io.NewSectionReader(n.file, 0, info.Size()))
	if err != nil {
		return n.last
	}

	n.size = info.Size()
	n.last = notify.Parse(text)
	return n.last
}

// close releases the file.
func (n *notifyFile) close() {
	if n == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()

	n.file.Close()
	n.file = nil
	if n.isTemporary {
		_ = os.Remove(n.path) // at worst, a small file remains
	}
}
