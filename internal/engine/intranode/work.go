package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
)

const (
	// workTile is how many bytes of a sum are finished before they are copied to where else they belong: they are still in the
	// first-level cache.
	workTile = 16 << 10
	// copyTile is how many bytes are copied at a time where the results of all ranks take no more than half of the last cache. Longer copies go past it, which is
	// faster where they do not fit.
	copyTile = 512 << 10
	// fetchTile is how many bytes the kernel copies at a time: they are still in the second-level cache when they are added.
	fetchTile = 256 << 10
)

// do runs one operation on window w. signal is the number, within the run, of the signal that it gives or waits for.
func (n *Node) do(ctx context.Context, o *program.Op, w, signal int) error {
	switch o.Kind {
	case program.Signal:
		if signal == 0 { // the line
			return nil
		}
		if err := n.settle(ctx, signal); err != nil {
			return err
		}
		n.signal(signal)
		return nil
	case program.Await:
		for _, p := range o.From {
			if err := n.await(ctx, int(n.index[p.N]), n.awaited(o), signal); err != nil {
				return err
			}
		}
		return nil
	}
	c := &n.run.chunks[o.Chunk]
	off, bytes := n.run.cut.piece(w, c.Len)
	tile := bytes
	switch {
	case n.run.queue != n.devices.host:
	case o.Kind == program.Fold && n.run.mode == fetching:
		tile = fetchTile
	case o.Kind == program.Fold:
		tile = workTile
	case n.run.mode != fetching && 2*len(n.Ranks)*n.run.Layout.Whole() <= mem.LastLevelCacheSize():
		tile = copyTile
	}
	for end := off + bytes; off < end; off += tile {
		if err := n.work(o, place{c, w, off, min(tile, end-off)}); err != nil {
			return err
		}
	}
	return nil
}

// awaited lists the ranks of an Await, for all of whom the rank sleeps at once.
func (n *Node) awaited(o *program.Op) []int {
	if len(o.From) == len(n.Ranks)-1 {
		return n.Ranks
	}
	n.run.awaited = n.run.awaited[:0]
	for _, p := range o.From {
		n.run.awaited = append(n.run.awaited, int(p.N))
	}
	return n.run.awaited
}

// place is bytes of a chunk, from off on, in window w.
type place struct {
	*job.Chunk
	w, off, bytes int
}

// sourceAt is where a chunk begins in a rank's source, and resultAt where it does in a rank's result.
func (n *Node) sourceAt(rank int, c *job.Chunk) int {
	if !n.run.blocks {
		return c.At
	}
	at, _ := n.run.Layout.Source(rank, c.Number)
	return at
}

func (n *Node) resultAt(rank int, c *job.Chunk) int {
	if !n.run.blocks {
		return c.At
	}
	at, _ := n.run.Layout.Result(rank, c.Number)
	return at
}

// work runs a Fold or Copy on part of a chunk.
func (n *Node) work(o *program.Op, p place) (err error) {
	r := &n.run
	dst := n.target(o.To, p)
	if o.Kind == program.Copy && r.mode == fetching && o.From[0].In != program.Source {
		return n.fetch(dst.Bytes(), o.From[0], p)
	}
	r.operands = r.operands[:0]
	for i, from := range o.From {
		x, err := n.operand(from, p, i)
		if err != nil {
			return err
		}
		r.operands = append(r.operands, x)
	}
	switch {
	case o.Kind == program.Fold:
		ranks := 0
		if o.Finish {
			ranks = r.Contributions()
		}
		err = r.queue.Stream.Reduce(r.Job.Fold, dst, ranks, r.operands...)
	case dst.Address() != r.operands[0].Address():
		err = r.queue.Stream.Copy(dst, r.operands[0])
	}
	for _, also := range o.Also {
		if err == nil {
			err = r.queue.Stream.Copy(n.target(also, p), dst)
		}
	}
	if err == nil && o.Kind == program.Fold && n.isShown(o) {
		err = r.queue.Stream.Copy(n.block(n.me, p), dst)
	}
	return err
}

// isShown says that others read what this rank has added from its block, since its result is private.
func (n *Node) isShown(o *program.Op) bool {
	return n.run.mode == staged && o.To.In == program.Result && n.needsResult(n.Rank) && n.members[n.me].dst.Len() == 0
}

// target is where an operation writes. A slot is this rank's block, where others find what has no place in its result.
func (n *Node) target(to program.Place, p place) mem.Memory {
	rank := n.Rank
	switch to.In {
	case program.Slot:
		return n.block(n.me, p)
	case program.Results:
		rank = int(to.N)
	}
	at := n.resultAt(rank, p.Chunk) + p.off
	if rank == n.Rank {
		return n.run.Result.Memory(at, p.bytes)
	}
	return n.Result(rank, at, p.bytes)
}

// operand is what an operation reads: number k of its operands.
func (n *Node) operand(from program.Place, p place, k int) (mem.Memory, error) {
	switch from.In {
	case program.Source:
		return n.run.Source.Memory(n.sourceAt(n.Rank, p.Chunk)+p.off, p.bytes), nil
	case program.Result:
		return n.target(from, p), nil
	}
	i := int(n.index[from.N])
	m := &n.members[i]
	switch buffer, at := n.buffer(m, from, p); {
	case buffer.Len() > 0:
		return buffer.Slice(at, p.bytes), nil
	case n.run.mode == fetching:
		scratch, err := n.scratch(k, p.bytes)
		if err != nil {
			return mem.Memory{}, err
		}
		return mem.Bytes(scratch), n.fetch(scratch, from, p)
	}
	return n.block(i, p), nil
}

// buffer is the view of a rank's source or result, and where the bytes are in it.
func (n *Node) buffer(m *member, from program.Place, p place) (buffer mem.Memory, at int) {
	if from.In == program.Sources {
		return m.src, n.sourceAt(int(from.N), p.Chunk) + p.off
	}
	return m.dst, n.resultAt(int(from.N), p.Chunk) + p.off
}

// fetch has the kernel copy bytes of a rank's private buffer, or copies them itself where that is shared.
func (n *Node) fetch(dst []byte, from program.Place, p place) error {
	m := &n.members[n.index[from.N]]
	buffer, at := n.buffer(m, from, p)
	if buffer.Len() > 0 {
		copy(dst, buffer.Bytes()[at:])
		return nil
	}
	h := m.source
	if from.In == program.Results {
		h = m.result
	}
	return n.Direct.Fetch(dst, int(from.N), uintptr(h.offset)+uintptr(at))
}

// scratch is memory for operand k, of up to fetchTile bytes.
func (n *Node) scratch(k, bytes int) ([]byte, error) {
	for len(n.fetched) <= k {
		s, err := n.pool.Get(fetchTile)
		if err != nil {
			return nil, err
		}
		n.fetched = append(n.fetched, s)
	}
	return n.fetched[k].Bytes()[:bytes], nil
}
