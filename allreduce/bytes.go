package allreduce

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/net/wire"
)

// BroadcastBytes returns root's data on every rank. Only root needs to know the length. On root, the result is
// data itself. The other ranks ignore their data argument and get a newly allocated slice. BroadcastBytes runs
// two collectives, one for the length and one for the contents, so no other goroutine may issue operations on g
// meanwhile.
//
// [MaxValueSize] does not apply. Only a length that exceeds the address space, which is taken to be 128 TiB on a
// 64-bit system, aborts the group.
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func BroadcastBytes(ctx context.Context, g *Group, data []byte, root int) ([]byte, error) {
	c := sizedCall{g: g, caller: wire.BroadcastBytes, limit: maxSliceLen}
	return c.broadcast(ctx, data, root)
}

// AllGatherBytes returns the data of all ranks, indexed by rank, on every rank. The lengths may differ,
// and data may be empty or nil. The results, including this rank's, are copies that belong to the caller.
// They share one allocation, but appending to one does not overwrite another. AllGatherBytes runs two
// collectives, so no other goroutine may issue operations on g meanwhile. The sum of the lengths has the
// limit of [BroadcastBytes].
//
// If ctx ends during the call, the group is aborted on all ranks. Do not pass the context of a client's
// request; see [AllReduce].
func AllGatherBytes(ctx context.Context, g *Group, data []byte) ([][]byte, error) {
	c := sizedCall{g: g, caller: wire.AllGatherBytes, limit: maxSliceLen}
	return c.allGather(ctx, data)
}
