package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/trace"
)

// runScan executes a chain Scan if all buffers are shared. Each rank runs the whole chain on its own
// part of the buffers, so the ranks work in parallel and nothing is copied.
func (n *Node) runScan(ctx context.Context, hdr *header) (done bool, err error) {
	j, ranks := n.op.Job, len(n.Ranks)
	var h handles
	if !j.OnDevice {
		h = n.handlesOf(j)
	}
	hdr.setHandles(h)
	n.peerAccess.exposed = h.source.segment != 0
	n.publish()
	// Map nothing before all headers are checked: a rank that falls back may free its buffers.
	for i, rank := range n.Ranks {
		if hdr, err := n.waitHeader(ctx, i, n.Ranks); err != nil || !n.isShared(rank, hdr.handles()) {
			return false, err
		}
	}
	if _, err := n.readHandles(ctx); err != nil {
		return false, err
	}
	l := &j.Layout
	tile, end := l.WholeElements(reduceTile), l.Count*(n.Rank+1)/ranks*l.Elem
	start := l.Count * n.Rank / ranks * l.Elem
	n.control.Tracer.Begin(trace.Reducing, 0, end-start)
	for off := start; off < end; off += tile {
		n.scanTile(off, min(tile, end-off))
	}
	n.control.Tracer.End(trace.Reducing, 0)
	n.op.signals = 1
	n.signal(1)
	return true, n.waitAllSignals(ctx, 1)
}

// scanTile computes a byte range of all results. A prefix is finished, for example divided for an
// average, only after the next one has been computed from it.
func (n *Node) scanTile(off, bytes int) {
	reducer, operands, last := n.op.Reducer, n.op.scanOperands[:], len(n.Ranks)-1
	operands[0] = n.Source(0, off, bytes).Bytes()
	for rank := 1; rank <= last; rank++ {
		dst, finish := n.Result(rank, off, bytes).Bytes(), 0
		if rank == last {
			finish = rank + 1
		}
		operands[1] = n.Source(rank, off, bytes).Bytes()
		reducer.Reduce(dst, finish, operands...)
		reducer.Reduce(n.Result(rank-1, off, bytes).Bytes(), rank, operands[:1]...)
		operands[0] = dst
	}
	clear(operands)
}
