package ddp

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"runtime"
	"syscall"
)

// createFile writes the file temporary, and renames it to path once its contents are durable.
func createFile(path, temporary string, write func(io.Writer) error) error {
	f, err := os.Create(temporary)
	if err != nil {
		return err
	}

	err = write(&eagerFile{file: f})
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = os.Rename(temporary, path)
	}
	if err != nil {
		_ = os.Remove(temporary) // otherwise the next writer does
	}
	return err
}

// An eagerFile lets the disk work while the rest of the file is being written. The kernel would otherwise keep most of
// the file in memory until Sync.
type eagerFile struct {
	file     *os.File
	unstored int // bytes since the latest call of startWriteback
}

func (f *eagerFile) Write(b []byte) (int, error) {
	n, err := f.file.Write(b)
	f.unstored += n
	if f.unstored >= pieceBytes {
		startWriteback(f.file)
		f.unstored = 0
	}
	return n, err
}

// syncDir makes the new entries of a directory durable, where the file system offers a way.
func syncDir(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}

	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	err = f.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
