package pipeline

import (
	"fmt"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// locate is where unit u of o's chunk is at a place of this rank; off is in the chunk.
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

// bufferBytes is how long bytes on the way are in the job's buffers, where elements may have another type.
func (l *loop) bufferBytes(bytes int) int {
	if l.job.Wire == nil {
		return bytes
	}
	return bytes / l.partition.Elem * l.job.Layout.Elem
}

// memoryAt is n bytes of o's chunk from off on, at a place of any rank.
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

// subChunkTag is what sender and receiver must agree on for a unit: chunk and place, spread over 32 bits.
func subChunkTag(chunk, window, u int) uint32 {
	return uint32(chunk)*0x9e3779b1 ^ uint32(window*subChunksPerWindow+u+1)*0x85ebca6b
}

// reducer is what adds elements of the type in which they travel.
func (l *loop) reducer() *reduce.Reducer {
	if l.job.Wire != nil {
		return l.job.Wire.Job.Reducer
	}
	return l.job.Reducer
}

// fail ends the run with err, unless that is nil or something else was first.
func (l *loop) fail(err error) {
	if l.err == nil {
		l.err = err
	}
}

// pollQueue finds out what a queue has done. Its error ends the run.
func (l *loop) pollQueue(q *staging.Queue, ids []uint64) []uint64 {
	ids, err := q.Poll(ids)
	l.fail(err)
	return ids
}

// unexpectedMessage says that a peer sent something else than what was due: a message was lost, repeated or mixed up.
func unexpectedMessage(tr transport.Transport, c *transport.Completion, want string) error {
	return &transport.OpError{Transport: tr.Caps().Name, Op: "recv", Peer: c.Peer.Rank,
		Err: fmt.Errorf("%w: operation %d, tag %#x, %d bytes came where %s was due", transport.ErrProtocol, c.Seq, c.Tag, c.N, want)}
}
