package intranode

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// handlesOf names j's buffers: by their segments if others can address all that they need, else all by virtual addresses, so that the
// kernel finds them.
func (n *Node) handlesOf(j *job.Job) handles {
	h := handles{n.handleOf(&j.Source), n.handleOf(&j.Result)}
	if n.isShared(n.Rank, h) {
		return h
	}
	address := func(b *job.Buffer) handle {
		if b.Region == nil {
			return handle{}
		}
		return handle{offset: uint64(b.Region.Memory().Address()) + uint64(b.Off)}
	}
	return handles{address(&j.Source), address(&j.Result)}
}

func (n *Node) handleOf(b *job.Buffer) handle {
	if b.Shared == nil {
		return handle{}
	}
	a, ok := n.SharedMemory.Address(b.Shared, b.Off)
	if !ok {
		return handle{}
	}
	return handle{a.Segment, a.Offset}
}

// IsShared reports whether others can address all that they need of j's buffers.
func (n *Node) IsShared(j *job.Job) bool {
	n.setJob(j)
	return n.isShared(n.Rank, n.handlesOf(j))
}

// isShared says that others can address all that they need of a rank with these handles. Empty buffers need no address.
func (n *Node) isShared(rank int, h handles) bool {
	if h.source.segment == deviceSegment {
		return false
	}
	if h.source.segment != 0 && (h.result.segment != 0 || !n.needsResult(rank)) {
		return true
	}
	source, result := n.op.Lengths(rank)
	return (h.source.segment != 0 || source == 0) && (h.result.segment != 0 || result == 0 || !n.needsResult(rank))
}

// needsResult says that others write to a rank's result, or read it: where it consists of what several ranks have added.
func (n *Node) needsResult(rank int) bool {
	return n.op.reduces && n.op.Layout.HasResult(rank)
}

// readHandles reads all lines, views what can be addressed, and counts the ranks that are covered.
func (n *Node) readHandles(ctx context.Context) (numShared int, err error) {
	tuningRank := n.tuningRank()
	for i, rank := range n.Ranks {
		header, err := n.waitHeader(ctx, i, n.Ranks)
		if err != nil {
			return 0, err
		}
		if i == tuningRank {
			n.op.selector.current = CopyStrategy(header.data[4])
		}
		m := &n.members[i]
		*m = member{handles: header.handles()}
		if !n.isShared(rank, m.handles) {
			continue
		}
		numShared++
		source, result := n.op.Lengths(rank)
		if m.src, err = n.view(rank, m.source, source); err == nil && n.needsResult(rank) {
			m.dst, err = n.view(rank, m.result, result)
		}
		if err != nil {
			return 0, err
		}
	}
	n.counters.read = n.counters.headers
	return numShared, nil
}

func (n *Node) view(rank int, h handle, bytes int) (mem.Memory, error) {
	if bytes == 0 {
		return mem.Memory{}, nil
	}
	m, err := n.SharedMemory.View(rank, transport.Address{Segment: h.segment, Offset: h.offset}, bytes)
	if err != nil {
		return m, fmt.Errorf("pipeline: the buffer of rank %d: %w", rank, err)
	}
	return m, nil
}

// Source is bytes of a rank's source, from off on, which this rank can address; Result the same of its result.
func (n *Node) Source(rank, off, bytes int) mem.Memory {
	return n.members[n.index[rank]].src.Slice(off, bytes)
}

// Result is bytes of a rank's result, from off on, which this rank can address.
func (n *Node) Result(rank, off, bytes int) mem.Memory {
	return n.members[n.index[rank]].dst.Slice(off, bytes)
}
