// Package outfile writes the result files of the commands.
package outfile

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// File is an output file that is checked before a run and written after it, so that an
// unwritable path fails early. Regular files are replaced atomically; an interrupted run leaves no
// partial file.
type File struct {
	path   string
	stream *os.File // open device or pipe; nil for a regular file
}

// Create checks that path is writable. The caller must call Finish or Close.
func Create(path string) (*File, error) {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target // replace the target, not the symlink
	}
	stream, err := prepare(path)
	if err != nil {
		return nil, fmt.Errorf("cannot write %s: %w", path, err)
	}
	return &File{path: path, stream: stream}, nil
}

// prepare opens path if it is a device or pipe. Otherwise it checks that the file can be created
// and returns nil.
func prepare(path string) (*os.File, error) {
	info, err := os.Stat(path)
	switch {
	case err == nil && info.IsDir():
		return nil, fmt.Errorf("is a directory")
	case err == nil && !info.Mode().IsRegular():
		return os.OpenFile(path, os.O_WRONLY, 0)
	}

	trial, err := newPending(path)
	if os.IsNotExist(err) {
		return nil, fmt.Errorf("directory %s does not exist", filepath.Dir(path))
	}
	if err != nil {
		return nil, err
	}
	return nil, trial.Cleanup()
}

// newPending creates the temporary file that Finish renames to path.
func newPending(path string) (*renameio.PendingFile, error) {
	return renameio.NewPendingFile(path, renameio.WithPermissions(0o644), renameio.WithExistingPermissions())
}

// Finish calls write to produce the contents and commits the file. Errors include the path.
func (o *File) Finish(write func(io.Writer) error) error {
	if err := o.finish(write); err != nil {
		return fmt.Errorf("cannot write %s: %w", o.path, err)
	}
	return nil
}

func (o *File) finish(write func(io.Writer) error) error {
	if o.stream != nil {
		err := write(o.stream)
		closeErr := o.stream.Close()
		if err == nil {
			err = closeErr
		}
		return err
	}

	pending, err := newPending(o.path)
	if err != nil {
		return err
	}
	defer pending.Cleanup() // no-op after the rename
	if err := write(pending); err != nil {
		return err
	}
	return pending.CloseAtomicallyReplace()
}

// Close discards a file for which Finish was not called.
func (o *File) Close() error {
	if o.stream == nil {
		return nil
	}
	return o.stream.Close()
}
