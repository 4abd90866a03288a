package pipeline

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// locate returns the region and offset of sub-chunk u of o's chunk at the local location p. off is
// the offset of the sub-chunk within the chunk.
func (l *loop) locate(w *window, o *program.Op, p program.Location, off, u int) (transport.MemoryRegion, int) {
	chunk := l.program.Chunks[o.Chunk]
	switch p.In {
	case program.Slot:
		return l.executor.slots.At(*w.slotOf(p.N, u))
	case program.Source:
		at, _ := l.job.Layout.Source(l.program.Rank, chunk)
		return l.job.Source.Region, l.job.Source.Off + at + l.bufferBytes(off)
	}
	at, _ := l.job.Layout.Result(l.program.Rank, chunk)
	return l.job.Result.Region, l.job.Result.Off + at + l.bufferBytes(off)
}

// bufferBytes converts a size in the wire datatype to a size in the job's buffers.
func (l *loop) bufferBytes(bytes int) int {
	if l.job.Wire == nil {
		return bytes
	}
	return bytes / l.partition.Elem * l.job.Layout.Elem
}

// memoryAt returns n bytes at offset off of o's chunk at location p, which may be on a local peer.
func (l *loop) memoryAt(w *window, o *program.Op, p program.Location, off, n, u int) mem.Memory {
	chunk := l.program.Chunks[o.Chunk]
	switch p.In {
	case program.PeerSource:
		at, _ := l.partition.Source(int(p.N), chunk)
		return l.node.Source(int(p.N), at+off, n)
	case program.PeerResult:
		at, _ := l.partition.Result(int(p.N), chunk)
		return l.node.Result(int(p.N), at+off, n)
	}
	region, at := l.locate(w, o, p, off, u)
	if p.In != program.Slot {
		n = l.bufferBytes(n)
	}
	return region.Memory().Slice(at, n)
}

// subChunkTag hashes the position of a sub-chunk into a message tag that the receiver verifies.
func subChunkTag(chunk, window, u int) uint32 {
	return uint32(chunk)*0x9e3779b1 ^ uint32(window*subChunksPerWindow+u+1)*0x85ebca6b
}

// reducer returns the reducer for the wire datatype.
func (l *loop) reducer() *reduce.Reducer {
	if l.job.Wire != nil {
		return l.job.Wire.Job.Reducer
	}
	return l.job.Reducer
}

// fail records err unless the run has already failed. A nil err has no effect.
func (l *loop) fail(err error) {
	if l.err == nil {
		l.err = err
	}
}

// pollQueue appends the IDs of q's completed work to ids. A queue error fails the run.
func (l *loop) pollQueue(q *staging.Queue, ids []uint64) []uint64 {
	ids, err := q.Poll(ids)
	l.fail(err)
	return ids
}

// unexpectedMessage returns the protocol error for a lost, duplicated or reordered message.
func unexpectedMessage(tr transport.Transport, c *transport.Completion, want string) error {
	return &transport.OpError{Transport: tr.Caps().Name, Op: "recv", Peer: c.Peer.Rank,
		Err: fmt.Errorf("%w: received operation %d, tag %#x, %d bytes; want %s", transport.ErrProtocol, c.Seq, c.Tag, c.N, want)}
}
