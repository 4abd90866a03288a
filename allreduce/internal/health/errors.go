package health

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// errorKinds lists the sentinel errors that are preserved when an error is sent to other ranks. The
// first match applies, and the default is errs.ErrAborted.
var errorKinds = []struct {
	name string
	err  error
}{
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

// A remoteError is an error decoded from the store. It keeps the text and one of errorKinds.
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

// encodedError is the JSON form of an errs.RankError.
type encodedError struct {
	Rank              int
	Host, Op          string
	Seq               uint64
	Stage, Kind, Text string
	Unsupported       bool `json:",omitempty"`
}

func encodeCause(e *errs.RankError) []byte {
	c := encodedError{Rank: e.Rank, Host: e.Host, Op: e.Op, Seq: e.Seq, Stage: e.Stage, Kind: "aborted", Text: e.Err.Error()}
	c.Unsupported = errors.Is(e.Err, transport.ErrNotSupported)
	for _, k := range errorKinds {
		if errors.Is(e.Err, k.err) {
			c.Kind = k.name
			break
		}
	}
	b, _ := json.Marshal(c) // cannot fail: strings and numbers only
	return b
}

// decodeCause is the inverse of encodeCause. Malformed input yields an error that wraps errs.ErrAborted.
func decodeCause(b []byte) *errs.RankError {
	var c encodedError
	if err := json.Unmarshal(b, &c); err != nil {
		text := fmt.Sprintf("group aborted, but the cause cannot be decoded: %v", err)
		return &errs.RankError{Rank: -1, Err: &remoteError{text: text, kind: errs.ErrAborted}}
	}
	kind := errs.ErrAborted
	for _, k := range errorKinds {
		if k.name == c.Kind {
			kind = k.err
		}
	}
	cause := &remoteError{text: c.Text, kind: kind, unsupported: c.Unsupported}
	return &errs.RankError{Rank: c.Rank, Host: c.Host, Op: c.Op, Seq: c.Seq, Stage: c.Stage, Err: cause}
}

// abortedError is returned by calls on an aborted or closed group.
type abortedError struct{ cause error }

func (e *abortedError) Error() string   { return "group is no longer usable: " + e.cause.Error() }
func (e *abortedError) Unwrap() []error { return []error{errs.ErrAborted, e.cause} }
