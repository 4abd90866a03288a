package allreduce

import (
	"context"
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
)

// maxSliceLen is the address space of a process in bytes. With a length far beyond it, make panics.
const maxSliceLen = min(1<<47, math.MaxInt)

// A sizedCall moves data whose length only its sender knows. One collective announces the lengths, and a second
// one moves the contents. In between, each rank checks the lengths, before it allocates any memory for them.
type sizedCall struct {
	g      *Group
	caller wire.Caller
	limit  int // the most bytes that one rank may announce
}

// name returns the name of the call for error messages.
func (c sizedCall) name() string { return record.CallerName(c.caller) }

// broadcast returns root's data.
func (c sizedCall) broadcast(ctx context.Context, data []byte, root int) ([]byte, error) {
	length := []int{len(data)}
	if err := c.g.doAs(ctx, c.caller, BroadcastRequest(length, length, root)); err != nil {
		return nil, err
	}
	return c.broadcastContents(ctx, data, length[0], root)
}

// broadcastContents returns root's data, whose length root has announced.
func (c sizedCall) broadcastContents(ctx context.Context, data []byte, length, root int) ([]byte, error) {
	if err := c.checkLength(root, length, c.limit); err != nil {
		return nil, err
	}

	if c.g.rank != root {
		data = make([]byte, length)
	}
	if length > 0 {
		if err := c.g.doAs(ctx, c.caller, BroadcastRequest(data, data, root)); err != nil {
			return nil, err
		}
	}
	return data, nil
}

// allGather returns the data of all ranks.
func (c sizedCall) allGather(ctx context.Context, data []byte) ([][]byte, error) {
	lengths := make([]int, c.g.size)
	if err := c.g.doAs(ctx, c.caller, AllGatherRequest(lengths, []int{len(data)})); err != nil {
		return nil, err
	}
	return c.allGatherContents(ctx, data, lengths)
}

// allGatherContents returns the data of all ranks, which have announced the given lengths.
func (c sizedCall) allGatherContents(ctx context.Context, data []byte, lengths []int) ([][]byte, error) {
	total, err := c.checkLengths(lengths)
	if err != nil {
		return nil, err
	}

	all := make([]byte, total)
	if total > 0 {
		if err := c.g.doAs(ctx, c.caller, AllGatherVRequest(all, data, lengths)); err != nil {
			return nil, err
		}
	}
	return splitBlocks(all, lengths), nil
}

// gatherContents is like allGatherContents, but returns nil on all ranks other than root.
func (c sizedCall) gatherContents(ctx context.Context, data []byte, lengths []int, root int) ([][]byte, error) {
	total, err := c.checkLengths(lengths)
	if err != nil {
		return nil, err
	}
	if c.g.rank != root {
		return nil, c.g.doAs(ctx, c.caller, GatherVRequest(nil, data, lengths, root))
	}

	all := make([]byte, total)
	if err := c.g.doAs(ctx, c.caller, GatherVRequest(all, data, lengths, root)); err != nil {
		return nil, err
	}
	return splitBlocks(all, lengths), nil
}

// checkLengths returns the sum of the lengths that the ranks have announced. It aborts the group if one of them
// exceeds the limit, or if no slice can hold them all.
func (c sizedCall) checkLengths(lengths []int) (total int, err error) {
	for rank, length := range lengths {
		if err := c.checkLength(rank, length, min(c.limit, maxSliceLen-total)); err != nil {
			return 0, err
		}
		total += length
	}
	return total, nil
}

// checkLength aborts the group unless the length that rank has announced is from 0 to limit.
func (c sizedCall) checkLength(rank, length, limit int) error {
	if length >= 0 && length <= limit {
		return nil
	}
	return c.g.abortBecauseOf(rank, fmt.Errorf("%w: %s: announced a value of %d bytes, want 0 to %d", ErrAborted, c.name(), length, limit))
}

// abortBecauseOf aborts the group because of what rank has sent, and returns the group's first error.
func (g *Group) abortBecauseOf(rank int, cause error) error {
	return g.noteResult(g.health.Publish(g.health.Blame(rank, cause)))
}

// splitBlocks divides all into consecutive blocks of the given lengths. Appending to one block does not overwrite
// the next.
func splitBlocks[T any](all []T, lengths []int) [][]T {
	blocks := make([][]T, len(lengths))
	for i, length := range lengths {
		blocks[i] = all[:length:length]
		all = all[length:]
	}
	return blocks
}
