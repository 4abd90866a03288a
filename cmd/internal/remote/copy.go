package remote

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"syscall"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

// A programCopy is the agent's copy of the program. A restart may need it weeks after the launch, when the
// temporary directory has long been cleaned. The agent therefore keeps the file open until it exits, which
// preserves the content even if the file is deleted.
type programCopy struct {
	path string
	file *os.File
	dir  *os.File // the agent's directory, which contains path
}

// holdCopy returns the copy at path, which is inside the agent's directory dir.
func holdCopy(dir, path string) (*programCopy, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	locked, err := lockDirectory(dir)
	if err != nil {
		file.Close()
		return nil, err
	}
	return &programCopy{path: path, file: file, dir: locked}, nil
}

// lockDirectory opens a directory and takes the lock that makes systemd-tmpfiles skip it. Running ranks may still
// need their executable by its name, for example to start it as a child process.
func lockDirectory(path string) (*os.File, error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	_ = syscall.Flock(int(dir.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) // restarts also work on a file system without locks
	return dir, nil
}

// executablePath returns the path from which to start the next process.
//
// If the copy was deleted, it is written again. If that fails, because the disk is full or the temporary directory
// itself is gone, the process starts from the open file. That is the second choice, because the process then has a
// number as its name and cannot find its own executable.
func (c *programCopy) executablePath() (string, error) {
	if ranks.IsAt(c.file, c.path) {
		return c.path, nil
	}

	err := c.restore()
	if err == nil {
		return c.path, nil
	}
	if path, ok := ranks.ProcPath(c.file); ok {
		return path, nil
	}
	return "", fmt.Errorf("restore the deleted copy of the program: %w; %s", err, directoryAdvice)
}

// restore writes the content of c.file to a new file at c.path.
func (c *programCopy) restore() error {
	if err := c.restoreDirectories(); err != nil {
		return err
	}

	to, err := os.OpenFile(c.path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o700)
	if err != nil {
		return err
	}
	_, copyErr := io.Copy(to, io.NewSectionReader(c.file, 0, math.MaxInt64))
	if err := errors.Join(copyErr, to.Close()); err != nil {
		_ = os.Remove(c.path) // otherwise the next attempt fails too, and the process starts from the open file
		return err
	}

	// Linux refuses to execute a file that is open for writing, so the file is opened a second time.
	restored, err := os.Open(c.path)
	if err != nil {
		return err
	}
	c.file.Close()
	c.file = restored
	return nil
}

// restoreDirectories creates the missing directories between the temporary directory and the copy.
func (c *programCopy) restoreDirectories() error {
	// Once the agent's directory is gone, any user can create one with that name. Mkdir fails in that case, so
	// the program never ends up in a directory in which another user could replace it.
	if path := c.dir.Name(); !ranks.IsAt(c.dir, path) {
		if err := os.Mkdir(path, 0o700); err != nil {
			return err
		}
		dir, err := lockDirectory(path)
		if err != nil {
			return err
		}
		c.dir.Close()
		c.dir = dir
	}

	err := os.Mkdir(filepath.Dir(c.path), 0o700)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}
