// Package errs defines the errors that package allreduce shares with its components.
package errs

import (
	"errors"
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// Package allreduce exports and documents these errors.
var (
	ErrInvalid        = errors.New("invalid argument")
	ErrAborted        = errors.New("group aborted")
	ErrMismatch       = errors.New("mismatched calls between ranks")
	ErrTimeout        = errors.New("timed out")
	ErrClosed         = errors.New("group closed")
	ErrConfigMismatch = membership.ErrConfigMismatch
	ErrPeerLeft       = errors.New("peer left")
	ErrWithdrawn      = errors.New("receive withdrawn")
)

// Invalidf is like fmt.Errorf, but the result wraps ErrInvalid.
func Invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrInvalid, fmt.Errorf(format, args...))
}

// A RankError describes the failure that aborted a group. All ranks return the first failure that
// any of them published.
type RankError struct {
	Rank       int    // the rank in the group that is responsible, or -1 if the group has no such rank
	LaunchRank int    // the launch rank of the responsible process, or -1
	Host       string // its host name and process ID
	Group      string // the name of the group, if it is a subgroup or Rank differs from LaunchRank
	Op         string // the operation, such as "allreduce", or "" if none was running
	Seq        uint64 // number of the collective or message, starting at 1, or 0 if unknown
	Stage      string // what the reporting rank was doing
	Err        error  // the underlying error
}

// Error returns the process, the operation, the stage and the cause, omitting those that are unknown:
//
//	rank 2 (HOST): allreduce #7: rank 0 was waiting for rank 2: peer lost
//	rank 3 (HOST, rank 1 of "tensor"): allreduce #7: rank 2 was waiting for rank 3: peer lost
func (e *RankError) Error() string {
	var b strings.Builder
	switch {
	case e.Rank >= 0 && e.Group == "":
		fmt.Fprintf(&b, "%v: ", ranklist.Process{LaunchRank: e.Rank, Host: e.Host})
	case e.Rank >= 0:
		fmt.Fprintf(&b, "%v: ", ranklist.Process{LaunchRank: e.LaunchRank, Host: e.Host, Group: e.Group, Rank: e.Rank})
	case e.Host != "" && e.Group == "": // a process outside of the group
		fmt.Fprintf(&b, "%v: ", ranklist.Process{LaunchRank: e.LaunchRank, Host: e.Host})
	case e.Host != "":
		fmt.Fprintf(&b, "%v: group %q: ", ranklist.Process{LaunchRank: e.LaunchRank, Host: e.Host}, e.Group)
	case e.Group != "":
		fmt.Fprintf(&b, "group %q: ", e.Group)
	}

	switch {
	case e.Op != "" && e.Seq != 0:
		fmt.Fprintf(&b, "%s #%d: ", e.Op, e.Seq)
	case e.Op != "":
		fmt.Fprintf(&b, "%s: ", e.Op)
	}
	if e.Stage != "" {
		fmt.Fprintf(&b, "%s: ", e.Stage)
	}
	return b.String() + e.Err.Error()
}

// Unwrap returns e.Err.
func (e *RankError) Unwrap() error { return e.Err }
