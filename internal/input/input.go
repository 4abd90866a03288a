// Package input reads the files that users name, up to a limit for each kind. It needs only the standard library, so
// the library can use it. Package text adds the encodings and the YAML that only the commands accept.
package input

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/internal/report/bytesize"
)

// A Kind is a class of files with one limit on their size.
type Kind struct {
	name     string
	maxBytes int
}

// The kinds of files. docs/limits.md states their limits.
var (
	// Secret is a token, a key or a file of certificates.
	Secret = Kind{name: "a token, key or certificate", maxBytes: 4 << 20}
	// Description is a file that describes one job or machine, such as a manifest or a profile.
	Description = Kind{name: "a description", maxBytes: 64 << 20}
	// Data is a file that grows with a cluster or with time, such as a list of nodes, a log or a trace.
	Data = Kind{name: "a file of data", maxBytes: 384 << 20}
)

// ErrTooLarge is wrapped by the error for input past its limit.
var ErrTooLarge = errors.New("input is too large")

func (k Kind) tooLarge() error {
	return fmt.Errorf("%w: the limit for %s is %s; check that this is the right file, or pass a part of it",
		ErrTooLarge, k.name, bytesize.Format(k.maxBytes))
}

// ReadFile returns the contents of a file of kind k. Its errors name the file.
func (k Kind) ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	data, err := k.Read(f)
	if errors.Is(err, ErrTooLarge) {
		err = &os.PathError{Op: "read", Path: path, Err: err}
	}
	return data, err
}

// Read returns all bytes of r, which holds input of kind k. For endless input, it needs little more memory than the
// limit.
func (k Kind) Read(r io.Reader) ([]byte, error) {
	const minChunk, maxChunk = 4 << 10, 8 << 20

	// A file that knows its size is refused unread, or else read in one chunk. The extra byte finds its end.
	size := minChunk
	if f, isFile := r.(*os.File); isFile {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			if info.Size() > int64(k.maxBytes) {
				return nil, k.tooLarge()
			}
			size = int(info.Size()) + 1
		}
	}

	// Joining the chunks doubles the memory, so that waits until the input has ended within the limit.
	var chunks [][]byte
	for total := 0; total <= k.maxBytes; size = min(2*size, maxChunk) {
		chunk, err := readChunk(r, size)
		chunks = append(chunks, chunk)
		total += len(chunk)

		switch {
		case err == nil || total > k.maxBytes:
		case err != io.EOF:
			return nil, err
		case len(chunks) == 1:
			return chunk, nil
		default:
			return slices.Concat(chunks...), nil
		}
	}
	return nil, k.tooLarge()
}

// readChunk reads size bytes, or fewer if r returns an error. io.ReadFull would not do, because its error for a short
// read is also that of a truncated gzip stream.
func readChunk(r io.Reader, size int) (chunk []byte, err error) {
	chunk = make([]byte, 0, size)
	for err == nil && len(chunk) < size {
		var n int
		n, err = r.Read(chunk[len(chunk):size])
		chunk = chunk[:len(chunk)+n]
	}
	return chunk, err
}

// FilesIn returns the entries of the directory at path whose names end with suffix. If path is not a readable
// directory, it returns path itself.
func FilesIn(path, suffix string) []string {
	entries, err := os.ReadDir(path)
	if err != nil {
		return []string{path}
	}

	var files []string
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), suffix) {
			files = append(files, filepath.Join(path, e.Name()))
		}
	}
	return files
}
