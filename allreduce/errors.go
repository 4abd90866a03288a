package allreduce

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Errors returned by this package wrap these values. Test for them with [errors.Is].
var (
	// ErrAborted means that an error on this or another rank has made the group unusable. The
	// returned error includes the cause.
	ErrAborted = errors.New("group aborted")
	// ErrMismatch means that the ranks' calls differ in the collective, count, element type,
	// operator or root, or were made in a different order.
	ErrMismatch = errors.New("mismatched calls between ranks")
	// ErrTimeout means that Config.OpTimeout or Config.JoinTimeout expired.
	ErrTimeout = errors.New("timed out")
	// ErrPeerLost means that a rank's process exited or its host became unreachable.
	ErrPeerLost = transport.ErrPeerLost
	// ErrClosed means that this or another rank has closed the group.
	ErrClosed = errors.New("group closed")
	// ErrInvalid means that an argument or the Config is invalid. The group remains usable.
	ErrInvalid = errs.ErrInvalid
	// ErrConfigMismatch means that the ranks joined with incompatible versions or settings.
	ErrConfigMismatch = errors.New("ranks have different settings")
	// ErrNotSupported means that the requested algorithm, transport or feature is unavailable.
	ErrNotSupported = transport.ErrNotSupported
)

// A RankError describes the failure that aborted a group. All ranks return the first failure that
// any of them published.
type RankError struct {
	Rank  int    // the rank responsible, or -1 if there is no single one
	Host  string // host name and process ID of that rank
	Op    string // the operation, such as "allreduce", or "" if none was running
	Seq   uint64 // sequence number of the operation, starting at 1
	Stage string // what the reporting rank was doing
	Err   error  // the underlying error
}

// Error returns the rank, the operation, the stage and the cause.
func (e *RankError) Error() string {
	var b strings.Builder
	if e.Rank >= 0 {
		fmt.Fprintf(&b, "rank %d", e.Rank)
		if e.Host != "" {
			fmt.Fprintf(&b, " (%s)", e.Host)
		}
		b.WriteString(": ")
	}
	if e.Op != "" {
		fmt.Fprintf(&b, "%s #%d: ", e.Op, e.Seq)
	}
	if e.Stage != "" {
		fmt.Fprintf(&b, "%s: ", e.Stage)
	}
	return b.String() + e.Err.Error()
}

// Unwrap returns e.Err.
func (e *RankError) Unwrap() error { return e.Err }

// errorKinds lists the sentinel errors that are preserved when an error is sent to other ranks. The
// first match applies, and the default is ErrAborted.
var errorKinds = []struct {
	name string
	err  error
}{
	{"lost", ErrPeerLost},
	{"mismatch", ErrMismatch},
	{"timeout", ErrTimeout},
	{"closed", ErrClosed},
	{"protocol", transport.ErrProtocol},
	{"truncated", transport.ErrTruncated},
	{"store", rendezvous.ErrLost},
	{"aborted", ErrAborted},
}

// A remoteError is an error decoded from the store. It keeps the text and one sentinel error.
type remoteError struct {
	text string
	kind error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.kind }

// encodedError is the JSON form of a RankError.
type encodedError struct {
	Rank              int
	Host, Op          string
	Seq               uint64
	Stage, Kind, Text string
}

func encodeCause(e *RankError) []byte {
	c := encodedError{Rank: e.Rank, Host: e.Host, Op: e.Op, Seq: e.Seq, Stage: e.Stage, Kind: "aborted", Text: e.Err.Error()}
	for _, k := range errorKinds {
		if errors.Is(e.Err, k.err) {
			c.Kind = k.name
			break
		}
	}
	b, _ := json.Marshal(c) // cannot fail: strings and numbers only
	return b
}

// decodeCause is the inverse of encodeCause. Malformed input yields an error that wraps ErrAborted.
func decodeCause(b []byte) *RankError {
	var c encodedError
	if err := json.Unmarshal(b, &c); err != nil {
		text := fmt.Sprintf("group aborted, but the cause cannot be decoded: %v", err)
		return &RankError{Rank: -1, Err: &remoteError{text, ErrAborted}}
	}
	kind := ErrAborted
	for _, k := range errorKinds {
		if k.name == c.Kind {
			kind = k.err
		}
	}
	return &RankError{Rank: c.Rank, Host: c.Host, Op: c.Op, Seq: c.Seq, Stage: c.Stage, Err: &remoteError{c.Text, kind}}
}

// abortedError is returned by calls on an aborted or closed group.
type abortedError struct{ cause error }

func (e *abortedError) Error() string   { return "group is no longer usable: " + e.cause.Error() }
func (e *abortedError) Unwrap() []error { return []error{ErrAborted, e.cause} }
