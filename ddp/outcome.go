package ddp

// These functions give all ranks the same outcome of something that each of them has done alone.

import (
	"context"
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
)

// anyRankSays reports whether own is true on any rank of g.
func anyRankSays(ctx context.Context, g *allreduce.Group, own bool) (bool, error) {
	answers := make([]bool, g.Size())
	err := allreduce.AllGather(ctx, g, answers, []bool{own})
	return slices.Contains(answers, true), err
}

// joinErrors is errors.Join, except that it does not wrap a single error.
func joinErrors(a, b error) error {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	return errors.Join(a, b)
}

// shareFailure tells all ranks of g whether any has failed. failure is own if that is not nil, and otherwise
// the error of the lowest rank that has one, as decodeError returns it. err is an error of the exchange itself.
func shareFailure(ctx context.Context, g *allreduce.Group, own error) (failure, err error) {
	failures, err := allreduce.AllGatherBytes(ctx, g, encodeError(own))
	if own != nil || err != nil {
		return own, err
	}

	for _, encoded := range failures {
		if len(encoded) > 0 {
			return decodeError(encoded), nil
		}
	}
	return nil, nil
}

// An error travels to other ranks as one of these bytes, followed by its text.
const (
	plainError byte = iota
	supersededError
	invalidError
)

// encodeError returns nil if err is nil.
func encodeError(err error) []byte {
	if err == nil {
		return nil
	}

	kind := plainError
	switch {
	case errors.Is(err, ErrSuperseded):
		kind = supersededError
	case errors.Is(err, allreduce.ErrInvalid):
		kind = invalidError
	}
	return append([]byte{kind}, err.Error()...)
}

// decodeError returns an error with the text of the original one. It wraps ErrSuperseded or ErrInvalid if the
// original did.
func decodeError(encoded []byte) error {
	if len(encoded) == 0 {
		return nil
	}

	text := string(encoded[1:])
	switch encoded[0] {
	case supersededError:
		return &remoteError{text: text, kind: ErrSuperseded}
	case invalidError:
		return &remoteError{text: text, kind: allreduce.ErrInvalid}
	}
	return errors.New(text)
}
