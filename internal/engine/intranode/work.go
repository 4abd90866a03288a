package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
)

const (
	// reduceTile is how many bytes of a sum are finished before they are copied to where else they belong: they are still in the
	// first-level cache.
	reduceTile = 16 << 10
	// copyTile is how many bytes are copied at a time where the results of all ranks take no more than half of the last cache. Longer copies go past it, which is
	// faster where they do not fit.
	copyTile = 512 << 10
	// cmaTile is how many bytes the kernel copies at a time: they are still in the second-level cache when they are added.
	cmaTile = 256 << 10
)

// runOp runs one operation on window w. signal is the number, within the run, of the signal that it gives or waits for.
func (n *Node) runOp(ctx context.Context, o *program.Op, w, signal int) error {
	switch o.Kind {
	case program.Signal:
		if signal == 0 { // the line
			return nil
		}
		if err := n.syncBeforeSignal(ctx, signal); err != nil {
			return err
		}
		n.signal(signal)
		return nil
	case program.Await:
		for _, p := range o.From {
			if err := n.waitSignal(ctx, int(n.index[p.N]), n.awaited(o), signal); err != nil {
				return err
			}
		}
		return nil
	}
	c := &n.op.chunks[o.Chunk]
	off, bytes := n.op.partition.piece(w, c.Len)
	tile := bytes
	switch {
	case n.op.queue != n.devices.host:
	case o.Kind == program.Reduce && n.op.mode == crossMemory:
		tile = cmaTile
	case o.Kind == program.Reduce:
		tile = reduceTile
	case n.op.mode != crossMemory && 2*len(n.Ranks)*n.op.Layout.TotalLen() <= mem.LastLevelCacheSize():
		tile = copyTile
	}
	for end := off + bytes; off < end; off += tile {
		if err := n.runTile(o, chunkRange{c, w, off, min(tile, end-off)}); err != nil {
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
	n.op.awaited = n.op.awaited[:0]
	for _, p := range o.From {
		n.op.awaited = append(n.op.awaited, int(p.N))
	}
	return n.op.awaited
}

// chunkRange is bytes of a chunk, from off on, in window w.
type chunkRange struct {
	*job.Chunk
	w, off, bytes int
}

// sourceOffset is where a chunk begins in a rank's source, and resultAt where it does in a rank's result.
func (n *Node) sourceOffset(rank int, c *job.Chunk) int {
	if !n.op.blocks {
		return c.Offset
	}
	at, _ := n.op.Layout.Source(rank, c.Number)
	return at
}

func (n *Node) resultOffset(rank int, c *job.Chunk) int {
	if !n.op.blocks {
		return c.Offset
	}
	at, _ := n.op.Layout.Result(rank, c.Number)
	return at
}

// runTile runs a Fold or Copy on part of a chunk.
func (n *Node) runTile(o *program.Op, p chunkRange) (err error) {
	r := &n.op
	dst := n.target(o.To, p)
	if o.Kind == program.Copy && r.mode == crossMemory && o.From[0].In != program.Source {
		return n.readPeer(dst.Bytes(), o.From[0], p)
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
	case o.Kind == program.Reduce:
		ranks := 0
		if o.Finish {
			ranks = r.NumInputs()
		}
		err = r.queue.Stream.Reduce(r.Job.Reducer, dst, ranks, r.operands...)
	case dst.Address() != r.operands[0].Address():
		err = r.queue.Stream.Copy(dst, r.operands[0])
	}
	for _, also := range o.CopyTo {
		if err == nil {
			err = r.queue.Stream.Copy(n.target(also, p), dst)
		}
	}
	if err == nil && o.Kind == program.Reduce && n.stagesResult(o) {
		err = r.queue.Stream.Copy(n.block(n.localRank, p), dst)
	}
	return err
}

// stagesResult says that others read what this rank has added from its block, since its result is private.
func (n *Node) stagesResult(o *program.Op) bool {
	return n.op.mode == staged && o.To.In == program.Result && n.needsResult(n.Rank) && n.members[n.localRank].dst.Len() == 0
}

// target is where an operation writes. A slot is this rank's block, where others find what has no place in its result.
func (n *Node) target(to program.Location, p chunkRange) mem.Memory {
	rank := n.Rank
	switch to.In {
	case program.Slot:
		return n.block(n.localRank, p)
	case program.PeerResult:
		rank = int(to.N)
	}
	at := n.resultOffset(rank, p.Chunk) + p.off
	if rank == n.Rank {
		return n.op.Result.Memory(at, p.bytes)
	}
	return n.Result(rank, at, p.bytes)
}

// operand is what an operation reads: number k of its operands.
func (n *Node) operand(from program.Location, p chunkRange, k int) (mem.Memory, error) {
	switch from.In {
	case program.Source:
		return n.op.Source.Memory(n.sourceOffset(n.Rank, p.Chunk)+p.off, p.bytes), nil
	case program.Result:
		return n.target(from, p), nil
	}
	i := int(n.index[from.N])
	m := &n.members[i]
	switch buffer, at := n.buffer(m, from, p); {
	case buffer.Len() > 0:
		return buffer.Slice(at, p.bytes), nil
	case n.op.mode == crossMemory:
		scratch, err := n.scratch(k, p.bytes)
		if err != nil {
			return mem.Memory{}, err
		}
		return mem.Bytes(scratch), n.readPeer(scratch, from, p)
	}
	return n.block(i, p), nil
}

// buffer is the view of a rank's source or result, and where the bytes are in it.
func (n *Node) buffer(m *member, from program.Location, p chunkRange) (buffer mem.Memory, at int) {
	if from.In == program.PeerSource {
		return m.src, n.sourceOffset(int(from.N), p.Chunk) + p.off
	}
	return m.dst, n.resultOffset(int(from.N), p.Chunk) + p.off
}

// readPeer has the kernel copy bytes of a rank's private buffer, or copies them itself where that is shared.
func (n *Node) readPeer(dst []byte, from program.Location, p chunkRange) error {
	m := &n.members[n.index[from.N]]
	buffer, at := n.buffer(m, from, p)
	if buffer.Len() > 0 {
		copy(dst, buffer.Bytes()[at:])
		return nil
	}
	h := m.source
	if from.In == program.PeerResult {
		h = m.result
	}
	return n.SharedMemory.ReadCMA(dst, int(from.N), uintptr(h.offset)+uintptr(at))
}

// scratch is memory for operand k, of up to fetchTile bytes.
func (n *Node) scratch(k, bytes int) ([]byte, error) {
	for len(n.cmaScratch) <= k {
		s, err := n.pool.Get(cmaTile)
		if err != nil {
			return nil, err
		}
		n.cmaScratch = append(n.cmaScratch, s)
	}
	return n.cmaScratch[k].Bytes()[:bytes], nil
}
