package health

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// ErrDeadline is the cause of a call whose deadline has expired while it was waiting for other ranks.
var ErrDeadline = fmt.Errorf("%w (%w)", errs.ErrTimeout, context.DeadlineExceeded)

// timedOutAfter returns the cause of a call that has exceeded Config.OpTimeout.
func timedOutAfter(timeout time.Duration) error {
	return fmt.Errorf("%w after %v", errs.ErrTimeout, timeout)
}

// errorKinds lists the sentinel errors that are preserved when an error is sent to other ranks. The
// first match applies, and the default is errs.ErrAborted.
var errorKinds = []struct {
	name string
	err  error
}{
	{"gone", errGone},
	{"lost", transport.ErrPeerLost},
	{"mismatch", errs.ErrMismatch},
	{"timeout", errs.ErrTimeout},
	{"left", errs.ErrPeerLeft},
	{"settings", errs.ErrConfigMismatch},
	{"closed", errs.ErrClosed},
	{"protocol", transport.ErrProtocol},
	{"truncated", transport.ErrTruncated},
	{"store", rendezvous.ErrLost},
	{"aborted", errs.ErrAborted},
}

// A remoteError is an error decoded from the store or a notice. It keeps the text and one of errorKinds.
type remoteError struct {
	text        string
	kind        error
	unsupported bool // the original also wraps transport.ErrNotSupported
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.kind }

func (e *remoteError) Is(target error) bool {
	return e.unsupported && target == transport.ErrNotSupported
}

// truncated returns an error of the same kind as err, with at most limit bytes of its text.
func truncated(err error, limit int) error {
	text := err.Error()
	if len(text) <= limit {
		return err
	}
	return &remoteError{
		text:        text[:limit] + "...",
		kind:        kindByName(kindName(err)),
		unsupported: errors.Is(err, transport.ErrNotSupported),
	}
}

// encodedError is the JSON form of an errs.RankError.
type encodedError struct {
	Rank              int
	Op                string
	Seq               uint64
	Stage, Kind, Text string
	Unsupported       bool `json:",omitempty"`

	// These fields identify a responsible process that is not in the group.
	LaunchRank int    `json:",omitempty"`
	Host       string `json:",omitempty"`
}

// encodeCause returns the form in which e is sent to the other ranks.
func encodeCause(e *errs.RankError) []byte {
	encoded := encodedError{
		Rank:        e.Rank,
		Op:          e.Op,
		Seq:         e.Seq,
		Stage:       e.Stage,
		Kind:        kindName(e.Err),
		Text:        e.Err.Error(),
		Unsupported: errors.Is(e.Err, transport.ErrNotSupported),
	}
	if e.Rank < 0 && e.Host != "" {
		encoded.LaunchRank = e.LaunchRank
		encoded.Host = e.Host
	}

	b, _ := json.Marshal(encoded) // cannot fail: strings and numbers only
	return b
}

// decodeCause is the inverse of encodeCause, except for the fields that Monitor.Identify sets. Malformed input
// yields an error that wraps errs.ErrAborted.
func decodeCause(b []byte) *errs.RankError {
	var e encodedError
	if err := json.Unmarshal(b, &e); err != nil {
		text := fmt.Sprintf("group aborted, but the cause cannot be decoded: %v", err)
		return &errs.RankError{Rank: -1, Err: &remoteError{text: text, kind: errs.ErrAborted}}
	}

	err := &remoteError{text: e.Text, kind: kindByName(e.Kind), unsupported: e.Unsupported}
	return &errs.RankError{Rank: e.Rank, LaunchRank: e.LaunchRank, Host: e.Host, Op: e.Op, Seq: e.Seq, Stage: e.Stage, Err: err}
}

// kindName returns the name in errorKinds that stands for err.
func kindName(err error) string {
	for _, kind := range errorKinds {
		if errors.Is(err, kind.err) {
			return kind.name
		}
	}
	return "aborted"
}

// kindByName returns the sentinel error for a result of kindName.
func kindByName(name string) error {
	for _, kind := range errorKinds {
		if kind.name == name {
			return kind.err
		}
	}
	return errs.ErrAborted
}

// abortedError is returned by calls on an aborted or closed group.
type abortedError struct{ cause error }

// newAbortedError wraps the contents of an atomic.Pointer[error]. It returns nil if that is unset.
func newAbortedError(cause *error) error {
	if cause == nil {
		return nil
	}
	return &abortedError{*cause}
}

func (e *abortedError) Error() string   { return "group is no longer usable: " + e.cause.Error() }
func (e *abortedError) Unwrap() []error { return []error{errs.ErrAborted, e.cause} }
