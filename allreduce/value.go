package allreduce

import (
	"context"
	"fmt"
	"reflect"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/gobvalue"
)

// MaxValueSize is the length in bytes of the longest encoding of a Go value, and of the longest part in an
// [Exchange]. A longer one results in [ErrInvalid] before any receiver has allocated memory for it.
const MaxValueSize = gobvalue.MaxSize

// BroadcastValue returns a copy of root's value on every rank. The other ranks ignore their value argument. T and
// root must be the same on all ranks.
//
// The value is copied with [encoding/gob], and arrives whole or not at all. Ringo restores what gob alone would
// change, such as a pointer to zero or the zone of a time. The result belongs to the caller, and shares no memory with
// value, even on root. Two pointers to one variable arrive as pointers to two equal variables. A type with a method
// GobEncode or MarshalBinary decides itself what belongs to its value.
//
// All ranks must pass the types that an interface holds to [encoding/gob.Register], except for the basic types, their
// slices, and the types that [encoding/json] stores in an interface.
//
// If any rank passes an invalid root, or cannot encode or decode the value, all ranks get an [ErrInvalid] that names
// that rank, and the group remains usable. If a part of the value cannot be encoded, the error gives its path, such as
// value.Layers[2].rate. That applies to:
//
//   - a field that is unexported, or is a channel or a function, unless it is zero
//   - an error from [errors.New] or [fmt.Errorf], whose text you can send instead
//   - a nil pointer that is not a field of a struct, and a pointer in the key of a map
//   - the other fields of a struct that inherits the encoding of an embedded type, such as [time.Time]
//   - a value that contains itself, or is nested more than 100,000 levels deep (an interface counts as ten)
//   - a method such as GobEncode that fails or panics
//
// The encoding may have at most [MaxValueSize] bytes. If the ranks differ in T or root, the group is aborted with
// [ErrMismatch]. Types are the same if they have the same name and structure, so the ranks may run different
// programs.
//
// BroadcastValue waits for all ranks, even on root. It runs three collectives, so no other goroutine may issue
// operations on g meanwhile. If ctx ends during the call, the group is aborted on all ranks. Do not pass the context
// of a client's request; see [AllReduce].
func BroadcastValue[T any](ctx context.Context, g *Group, value T, root int) (T, error) {
	var zero T
	c := newValueCall[T](g, wire.BroadcastValue, root)

	var data []byte
	problem := c.checkRoot()
	if g.rank == root {
		data, problem = gobvalue.Append(nil, value)
	}
	lengths, err := c.announce(ctx, len(data), problem)
	if err != nil {
		return zero, err
	}

	data, err = c.broadcastContents(ctx, data, lengths[root], root)
	if err != nil {
		return zero, err
	}

	result, problem := gobvalue.Decode[T](data)
	if _, err := c.announce(ctx, 0, problem); err != nil {
		return zero, err
	}
	return result, nil
}

// GatherValue returns copies of the values of all ranks, indexed by rank, on root. It returns nil on the other
// ranks. The rules and errors are those of [BroadcastValue], and [MaxValueSize] applies to each value.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func GatherValue[T any](ctx context.Context, g *Group, value T, root int) ([]T, error) {
	c := newValueCall[T](g, wire.GatherValue, root)

	var data []byte
	problem := c.checkRoot()
	if problem == nil {
		data, problem = gobvalue.Append(nil, value)
	}
	lengths, err := c.announce(ctx, len(data), problem)
	if err != nil {
		return nil, err
	}

	encoded, err := c.gatherContents(ctx, data, lengths, root)
	if err != nil {
		return nil, err
	}
	return decodeTogether(ctx, c, encoded, gobvalue.Decode[T])
}

// AllGatherValue returns copies of the values of all ranks, indexed by rank, on every rank. The rules and errors
// are those of [BroadcastValue], and [MaxValueSize] applies to each value.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllGatherValue[T any](ctx context.Context, g *Group, value T) ([]T, error) {
	c := newValueCall[T](g, wire.AllGatherValue, 0)

	data, problem := gobvalue.Append(nil, value)
	lengths, err := c.announce(ctx, len(data), problem)
	if err != nil {
		return nil, err
	}

	encoded, err := c.allGatherContents(ctx, data, lengths)
	if err != nil {
		return nil, err
	}
	return decodeTogether(ctx, c, encoded, gobvalue.Decode[T])
}

// MarshalValue returns the encoding with which [BroadcastValue] would send the target of pointer, so that a program can
// store a value or send it as bytes. If the value would not arrive whole, the error gives the path of the part that
// would be lost.
func MarshalValue(pointer any) ([]byte, error) {
	v := reflect.ValueOf(pointer)
	if v.Kind() != reflect.Pointer || v.IsNil() {
		return nil, fmt.Errorf("%w: MarshalValue: got a %T, want a non-nil pointer", ErrInvalid, pointer)
	}
	return gobvalue.AppendFrom(nil, v)
}

// UnmarshalValue replaces the target of pointer with the value that [MarshalValue] has encoded, in this or an earlier
// release. It also accepts a stream of [encoding/gob] with one value. After an error, the target is unchanged.
//
// The encoding does not identify its type. The caller must make sure that pointer has the type that MarshalValue got.
func UnmarshalValue(data []byte, pointer any) error {
	v := reflect.ValueOf(pointer)
	if v.Kind() != reflect.Pointer || v.IsNil() {
		return fmt.Errorf("%w: UnmarshalValue: got a %T, want a non-nil pointer", ErrInvalid, pointer)
	}

	decoded := reflect.New(v.Type().Elem())
	if err := gobvalue.DecodeInto(data, decoded); err != nil {
		return err
	}
	v.Elem().Set(decoded.Elem())
	return nil
}

// decodeTogether decodes what this rank has received from each rank. It returns nil if encoded is nil. If any rank
// fails to decode, it returns an error on all ranks.
func decodeTogether[T any](ctx context.Context, c valueCall, encoded [][]byte, decode func([]byte) (T, error)) ([]T, error) {
	var values []T
	var problem error
	for rank, data := range encoded {
		value, err := decode(data)
		if err != nil {
			problem = fmt.Errorf("from rank %d: %w", c.g.member(rank).LaunchRank, err)
			break
		}
		values = append(values, value)
	}

	if _, err := c.announce(ctx, 0, problem); err != nil {
		return nil, err
	}
	return values, nil
}
