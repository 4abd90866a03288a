package rdzv

import (
	"fmt"
	"strconv"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// ErrNeedsJob is the answer of a shared store to a job without an ID. The store could not tell the ranks
// of two such jobs apart, so they would form one group.
var ErrNeedsJob = fmt.Errorf("%w: jobs share this store, but this one has no ID; "+
	"set RINGO_JOB on all ranks to a name that is unique to the run (with torchrun, pass --rdzv-id)", ErrDenied)

// A kindError prints as err, which says more than kind, but matches both.
type kindError struct{ kind, err error }

func (e *kindError) Error() string   { return e.err.Error() }
func (e *kindError) Unwrap() []error { return []error{e.err, e.kind} }

// withKind makes err match kind, one of the sentinel errors of this package.
func withKind(kind, err error) error { return &kindError{kind: kind, err: err} }

// InUseError indicates that the store's port or directory is in use by another job, or by another
// server with the same job ID.
type InUseError struct {
	Location string    // the port or directory
	LocalJob string    // job ID of this process
	Job      string    // job ID of the existing server
	Server   string    // the existing server, for example "rank 0 (host node-3, pid 12)"
	Since    time.Time // its start time
	Launcher string    // of this process, if it was to serve; see launcher.Launch
}

// Error describes the existing server and how to resolve the conflict.
func (e *InUseError) Error() string {
	since := e.Since.Format(time.TimeOnly)
	if time.Since(e.Since) > 12*time.Hour { // the time of day alone could be ambiguous
		since = e.Since.Format(time.DateTime)
	}
	inUse := fmt.Sprintf("%s is in use by %s, serving %s since %s", e.Location, e.Server, describeJob(e.Job), since)

	if e.Job == e.LocalJob {
		return fmt.Sprintf("%s; stop that process, or %s", inUse, adviceFor(e.Launcher).sameJob)
	}

	advice := "use a different RINGO_STORE or launcher port"
	if e.Job == "" || e.LocalJob == "" { // overriding the launcher's rank also discards its job ID
		advice += " or, if one launcher has started both, unset RINGO_RANK"
	}
	return fmt.Sprintf("%s; this process belongs to %s: %s", inUse, describeJob(e.LocalJob), advice)
}

// Unwrap returns [ErrInUse].
func (e *InUseError) Unwrap() error { return ErrInUse }

func describeJob(job string) string {
	if job == "" {
		return "an unnamed job"
	}
	return "job " + strconv.Quote(sanitize(job))
}

// MissingError lists the ranks that had not joined when a rendezvous timed out or was canceled.
type MissingError struct {
	WorldSize int
	Missing   []int // sorted
	Err       error // wraps the context's error and cause
}

// Error lists the missing ranks, as [FormatMissing] does, followed by the cause.
func (e *MissingError) Error() string {
	if len(e.Missing) == 0 {
		return fmt.Sprintf("all %d joined, but %v", e.WorldSize, e.Err)
	}
	return fmt.Sprintf("%s: %v", FormatMissing(e.WorldSize, e.Missing), e.Err)
}

// Unwrap returns e.Err.
func (e *MissingError) Unwrap() error { return e.Err }

// DuplicateRankError indicates that two processes joined with the same rank.
type DuplicateRankError struct {
	Rank          int
	First, Second string // host and PID of each process, in order of arrival
}

// Error returns a message that identifies both processes.
func (e *DuplicateRankError) Error() string {
	return fmt.Sprintf("rank %d is both %s and %s: each process needs its own rank",
		e.Rank, e.First, e.Second)
}

// Unwrap returns [ErrInUse].
func (e *DuplicateRankError) Unwrap() error { return ErrInUse }

// maxRanges limits the number of ranges that FormatMissing prints.
const maxRanges = 16

// FormatMissing summarizes rendezvous progress, as in "4 of 8 joined; missing 3-5, 7". missing must
// be sorted. A long list is truncated with a suffix such as "and 12 more".
func FormatMissing(worldSize int, missing []int) string {
	joined := fmt.Sprintf("%d of %d joined", worldSize-len(missing), worldSize)
	if len(missing) == 0 {
		return joined
	}
	return joined + "; missing " + ranklist.Format(missing, maxRanges)
}
