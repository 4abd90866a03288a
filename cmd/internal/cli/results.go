package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
)

// OutputFiles are the files that a command writes when its work is done. They are prepared before it, so that a path that cannot be written costs no
// time.
type OutputFiles struct {
	files []outputFile
	err   error
}

type outputFile struct {
	path  string
	file  *bench.OutFile // nil for standard output
	write func(io.Writer) error
}

// Add prepares a path for what write will write: "-" is standard output, and "" nothing. Ready has its error.
func (r *OutputFiles) Add(path string, write func(io.Writer) error) {
	if path == "" || r.err != nil {
		return
	}
	f := outputFile{path: path, write: write}
	if path != "-" {
		if slices.ContainsFunc(r.files, func(other outputFile) bool { return other.path == path }) {
			r.err = fmt.Errorf("%s is to have two things; give each a file of its own", path)
			return
		}
		if f.file, r.err = bench.CreateOutFile(path); r.err != nil {
			return
		}
	}
	r.files = append(r.files, f)
}

// Err is the first error of Add, as one of usage.
func (r *OutputFiles) Err() error {
	if r.err != nil {
		return Usagef("%w", r.err)
	}
	return nil
}

// Finish writes all of them.
func (r *OutputFiles) Finish() error {
	var errs []error
	for _, f := range r.files {
		if f.file == nil {
			errs = append(errs, f.write(os.Stdout))
		} else {
			errs = append(errs, f.file.Finish(f.write))
		}
	}
	return errors.Join(errs...)
}

// Close gives up those that were not finished.
func (r *OutputFiles) Close() {
	for _, f := range r.files {
		if f.file != nil {
			_ = f.file.Close() // Finish has closed it, mostly
		}
	}
}
