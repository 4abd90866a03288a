package cli

import (
	"errors"
	"io"
	"os"

	"github.com/ringo-ccl/ringo/cmd/internal/outfile"
)

// OutputFiles is the set of files that a command writes when it finishes. Paths are checked up
// front, so an unwritable path fails before a long run.
type OutputFiles struct {
	files []outputFile
	err   error
}

type outputFile struct {
	path  string
	file  *outfile.File // nil for standard output
	write func(io.Writer) error
}

// Add registers write as the producer of path. "-" is standard output, and an empty path is
// ignored. Errors are reported by Err.
func (o *OutputFiles) Add(path string, write func(io.Writer) error) {
	if path == "" || o.err != nil {
		return
	}
	if path == "-" {
		o.files = append(o.files, outputFile{path: path, write: write})
		return
	}

	file, err := outfile.Create(path)
	if err != nil {
		o.err = err
		return
	}
	o.files = append(o.files, outputFile{path: path, file: file, write: write})
}

// Err returns the first error from Add as a UsageError.
func (o *OutputFiles) Err() error {
	if o.err != nil {
		return Usagef("%w", o.err)
	}
	return nil
}

// Finish writes all files.
func (o *OutputFiles) Finish() error {
	var errs []error
	for _, f := range o.files {
		if f.file == nil {
			errs = append(errs, f.write(os.Stdout))
		} else {
			errs = append(errs, f.file.Finish(f.write))
		}
	}
	return errors.Join(errs...)
}

// Close discards any files that Finish has not written.
func (o *OutputFiles) Close() {
	for _, f := range o.files {
		if f.file != nil {
			_ = f.file.Close() // usually already closed by Finish
		}
	}
}

// CheckWritable returns a UsageError if an output file cannot be written. It is for a process that
// leaves the writing to a child, and so it opens no device or pipe, whose reader would see its end.
func CheckWritable(path string) error {
	if path == "" || path == "-" {
		return nil
	}
	info, err := os.Stat(path)
	isStream := err == nil && !info.IsDir() && !info.Mode().IsRegular()
	if isStream {
		return nil
	}

	// For a regular file, the result holds nothing that would have to be closed.
	if _, err := outfile.Create(path); err != nil {
		return Usagef("%w", err)
	}
	return nil
}
