package allreduce

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// MaxValueSize is the length in bytes of the longest encoding of a Go value, and of the longest part in an
// [Exchange]. A longer one results in [ErrInvalid] before any receiver has allocated memory for it.
const MaxValueSize = 1 << 30

// BroadcastValue returns a copy of root's value on every rank. The other ranks ignore their value argument. T and
// root must be the same on all ranks.
//
// The value is copied with [encoding/gob]. The result belongs to the caller, and shares no memory with value. Root
// decodes its result too, so all ranks get equal values even where gob does not preserve the original:
//
//   - Fields that are unexported, or are channels or functions, arrive as zero values.
//   - An empty slice, and a field that points to a zero number, bool or string, arrive as nil.
//   - Two pointers to one variable arrive as pointers to two variables.
//   - A struct that embeds a type with its own encoding, such as [time.Time], inherits that encoding. Its other
//     fields arrive as zero values, unless you give the embedded field a name.
//
// All ranks must pass the types that an interface holds to [encoding/gob.Register].
//
// If any rank passes an invalid root, or cannot encode or decode the value, all ranks get an [ErrInvalid] that names
// that rank, and the group remains usable. That includes a nil pointer, a value that contains itself, one that is
// nested more than 100,000 levels deep (an interface counts as ten), an encoding of more than [MaxValueSize] bytes,
// and a panic in a method such as GobEncode. If the ranks differ in T or root, the group is aborted with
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
		data, problem = appendValue(nil, value)
	}
	lengths, err := c.announce(ctx, len(data), problem)
	if err != nil {
		return zero, err
	}

	data, err = c.broadcastContents(ctx, data, lengths[root], root)
	if err != nil {
		return zero, err
	}

	result, problem := decodeValue[T](data)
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
		data, problem = appendValue(nil, value)
	}
	lengths, err := c.announce(ctx, len(data), problem)
	if err != nil {
		return nil, err
	}

	encoded, err := c.gatherContents(ctx, data, lengths, root)
	if err != nil {
		return nil, err
	}
	return decodeTogether(ctx, c, encoded, decodeValue[T])
}

// AllGatherValue returns copies of the values of all ranks, indexed by rank, on every rank. The rules and errors
// are those of [BroadcastValue], and [MaxValueSize] applies to each value.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllGatherValue[T any](ctx context.Context, g *Group, value T) ([]T, error) {
	c := newValueCall[T](g, wire.AllGatherValue, 0)

	data, problem := appendValue(nil, value)
	lengths, err := c.announce(ctx, len(data), problem)
	if err != nil {
		return nil, err
	}

	encoded, err := c.allGatherContents(ctx, data, lengths)
	if err != nil {
		return nil, err
	}
	return decodeTogether(ctx, c, encoded, decodeValue[T])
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
