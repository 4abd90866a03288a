package allreduce

import (
	"context"
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
)

// BroadcastBytes returns root's data on every rank. Only root needs to know the length. On root, the result is
// data itself. The other ranks ignore their data argument and get a newly allocated slice. BroadcastBytes runs
// two collectives, one for the length and one for the contents, so no other goroutine may issue operations on g
// meanwhile.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func BroadcastBytes(ctx context.Context, g *Group, data []byte, root int) ([]byte, error) {
	const caller = wire.BroadcastBytes
	length := []int{len(data)}
	if err := g.doAs(ctx, caller, BroadcastRequest(length, length, root)); err != nil {
		return nil, err
	}
	if err := g.checkLength(caller, root, length[0], maxSliceLen); err != nil {
		return nil, err
	}

	if g.Rank() != root {
		data = make([]byte, length[0])
	}
	if len(data) > 0 {
		if err := g.doAs(ctx, caller, BroadcastRequest(data, data, root)); err != nil {
			return nil, err
		}
	}
	return data, nil
}

// AllGatherBytes returns the data of all ranks, indexed by rank, on every rank. The lengths may differ,
// and data may be empty or nil. The results, including this rank's, are copies that belong to the caller.
// They share one allocation, but appending to one does not overwrite another. AllGatherBytes runs two
// collectives, so no other goroutine may issue operations on g meanwhile.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllGatherBytes(ctx context.Context, g *Group, data []byte) ([][]byte, error) {
	const caller = wire.AllGatherBytes
	lengths := make([]int, g.Size())
	if err := g.doAs(ctx, caller, AllGatherRequest(lengths, []int{len(data)})); err != nil {
		return nil, err
	}

	total := 0
	for rank, length := range lengths {
		if err := g.checkLength(caller, rank, length, maxSliceLen-total); err != nil {
			return nil, err
		}
		total += length
	}

	all := make([]byte, total)
	if total > 0 {
		if err := g.doAs(ctx, caller, AllGatherVRequest(all, data, lengths)); err != nil {
			return nil, err
		}
	}

	values := make([][]byte, len(lengths))
	for rank, length := range lengths {
		values[rank] = all[:length:length]
		all = all[length:]
	}
	return values, nil
}

// maxSliceLen is the address space of a process in bytes. With a length far beyond it, make panics.
const maxSliceLen = min(1<<47, math.MaxInt)

// checkLength aborts the group unless the length that rank has announced is from 0 to limit.
func (g *Group) checkLength(caller wire.Caller, rank, length, limit int) error {
	if length >= 0 && length <= limit {
		return nil
	}

	cause := fmt.Errorf("%w: %s: announced a value of %d bytes, want 0 to %d", ErrAborted, record.CallerName(caller), length, limit)
	return g.health.Publish(g.health.Blame(rank, cause))
}
