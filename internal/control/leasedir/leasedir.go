// Package leasedir defines the directory through which a scheduler and a training job communicate. Signals
// and standard output would not do, because the wrappers around a program intercept them. A job that can
// write its checkpoints can also reach this directory.
//
// The scheduler creates it for one run of the job, with two files:
//
//	granted   is removed to ask the job to stop
//	reports   receives a line for each Report of the job
//
// Both sides open the files for each access, which makes NFS revalidate its caches.
package leasedir

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// Variable is the environment variable that names the directory.
const Variable = "RINGO_LEASE_DIR"

// StatusStopped is the exit status of a process that has stopped on request, with work left. It is
// EX_TEMPFAIL of sysexits.h.
const StatusStopped = 75

// A Dir is the path of the directory.
type Dir string

// Create creates the directory and its files.
func (d Dir) Create() error {
	if err := os.MkdirAll(string(d), 0o777); err != nil {
		return err
	}
	if err := os.WriteFile(d.GrantFile(), nil, 0o666); err != nil {
		return err
	}
	return os.WriteFile(d.ReportFile(), nil, 0o666)
}

// GrantFile returns the path of the file that exists for as long as the job may run.
func (d Dir) GrantFile() string { return filepath.Join(string(d), "granted") }

// ReportFile returns the path of the file that holds the reports.
func (d Dir) ReportFile() string { return filepath.Join(string(d), "reports") }

// Revoked reports whether the job is asked to stop.
func (d Dir) Revoked() (bool, error) {
	f, err := os.Open(d.GrantFile())
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	return false, f.Close()
}

// Append adds reports to the directory. Without any, it only checks that it could.
func (d Dir) Append(reports ...Report) error {
	var lines []byte
	for _, r := range reports {
		lines = fmt.Appendln(lines, r)
	}

	f, err := os.OpenFile(d.ReportFile(), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(lines)
	return errors.Join(err, f.Close())
}

// Read returns the reports from a byte offset on, and the offset at which to continue. It skips lines that
// are not reports.
func (d Dir) Read(offset int64) (reports []Report, next int64, err error) {
	f, err := os.Open(d.ReportFile())
	if err != nil {
		return nil, offset, err
	}
	defer f.Close()

	if _, err := f.Seek(offset, io.SeekStart); err != nil {
		return nil, offset, err
	}
	text, err := io.ReadAll(f)
	if err != nil {
		return nil, offset, err
	}

	complete := bytes.LastIndexByte(text, '\n') + 1 // the job may be writing the rest
	for line := range bytes.Lines(text[:complete]) {
		if r, ok := parse(string(line)); ok {
			reports = append(reports, r)
		}
	}
	return reports, offset + int64(complete), nil
}

// Kinds of report.
const (
	Running = "running"
	Stopped = "stopped" // the ranks have stopped before completing the job
	Saved   = "saved"   // they have then written a checkpoint
)

// A Report is the state of a job.
type Report struct {
	Kind  string
	Step  int     // completed steps
	Steps int     // the length of the job, or 0 if unknown
	Loss  float64 // NaN if unknown
}

const detailsFormat = "at step %d of %d with loss %g"

// String returns the report's line without a newline.
func (r Report) String() string {
	return r.Kind + " " + fmt.Sprintf(detailsFormat, r.Step, r.Steps, r.Loss)
}

func parse(line string) (r Report, ok bool) {
	kind, details, _ := strings.Cut(line, " ")
	if kind != Running && kind != Stopped && kind != Saved {
		return r, false
	}

	r.Kind = kind
	_, err := fmt.Sscanf(details, detailsFormat, &r.Step, &r.Steps, &r.Loss)
	return r, err == nil && r.Step >= 0 && r.Steps >= 0
}
