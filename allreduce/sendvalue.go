package allreduce

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/sys/gobvalue"
)

// A value travels as one message of bytes, so that receives from AnySource in several goroutines cannot separate it
// from its description. The message is part of the wire format:
//
//	valueMagic, the label of the type, a zero byte, valueFollows, the encoding
//	valueMagic, the label of the type, a zero byte, problemFollows, the text of the sender's problem
const (
	valueMagic     = "RnVa"
	valueFollows   = 'v'
	problemFollows = 'p'

	// maxValueMessage leaves ample room for what precedes the encoding, because the length of a label is limited.
	maxValueMessage = MaxValueSize + 4<<10
)

// SendValue sends a copy of value to rank peer, which must receive it with [RecvValue] and the same T. It sends one
// message with the given tag, and may wait for the receive as [SendTagged] does. The value is copied as described
// for [BroadcastValue].
//
// If the value cannot be encoded, SendValue sends the error in its place. Both SendValue and the matching RecvValue then
// return [ErrInvalid], and the group remains usable. After an invalid peer or tag, nothing is sent.
func SendValue[T any](ctx context.Context, g *Group, value T, peer, tag int) error {
	header := fmt.Appendf(nil, "%s%s\x00", valueMagic, gobvalue.TypeOf[T]().Label)
	message, problem := gobvalue.Append(append(header, valueFollows), value)
	if problem != nil {
		message = append(header, problemFollows)
		message = append(message, problemText(problem)...)
	}

	if err := SendTagged(ctx, g, message, peer, tag); err != nil {
		return err
	}
	if problem != nil {
		return g.problemError("sendvalue", g.rank, problem)
	}
	return nil
}

// RecvValue returns the next value that rank source has sent with [SendValue] and the given tag. source may be
// [AnySource], and tag may be [AnyTag]. The value belongs to the caller. The Status describes the message that has
// carried it, whose elements are bytes. ctx and a source that has closed the group have the same effects as in [Recv].
//
// If the sender could not encode the value, or this rank cannot decode it, RecvValue consumes the message and returns
// its Status together with [ErrInvalid]. The group remains usable, and the sender is not told that decoding has
// failed. A value of a type other than T, or a message that does not come from SendValue, aborts the group with
// [ErrMismatch]. Give values and other messages different tags.
func RecvValue[T any](ctx context.Context, g *Group, source, tag int) (T, Status, error) {
	var zero T
	message, status, err := RecvNew[byte](ctx, g, maxValueMessage, source, tag)
	if err != nil {
		return zero, Status{}, err
	}

	data, err := g.openValueMessage(message, status.Source, gobvalue.TypeOf[T]())
	if err != nil {
		return zero, status, err
	}

	value, problem := gobvalue.Decode[T](data)
	if problem != nil {
		return zero, status, g.problemError("recvvalue", g.rank, problem)
	}
	return value, status, nil
}

// openValueMessage returns the encoding in a message from source, which must hold a value of type want.
func (g *Group) openValueMessage(message []byte, source int, want *gobvalue.Type) ([]byte, error) {
	mismatch := func(got string) error {
		return g.abortBecauseOf(source, fmt.Errorf("%w: rank %d called recvvalue with %s, but rank %d sent %s",
			ErrMismatch, g.member(g.rank).LaunchRank, want.Label, g.member(source).LaunchRank, got))
	}

	rest, isValue := bytes.CutPrefix(message, []byte(valueMagic))
	label, body, _ := bytes.Cut(rest, []byte{0})
	switch {
	case !isValue || len(body) == 0:
		return nil, mismatch("a message without SendValue")
	case string(label) != want.Label:
		return nil, mismatch(fmt.Sprintf("%.*s", maxProblemText, label))
	case body[0] != valueFollows:
		return nil, g.problemError("recvvalue", source, errors.New(string(body[1:])))
	}
	return body[1:], nil
}
