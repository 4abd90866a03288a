package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// A subChunk is the loop's unit of work: one sub-chunk in one operation of the flow. The same bytes
// pass through several operations, for example a receive, a reduction and a send, and are a different
// subChunk in each. Its life depends on the kind of operation:
//
//	  Send                     Receive                    Reduce, Copy or Decode
//
//	 waiting                   waiting                       waiting
//	    | sendSubChunk            | receiveSubChunk             | startIfReady
//	    v                         v                             v
//	(deferred)                 posted                       (starved)
//	    | postDeferred            | completeReceive             | retryStarved
//	    v                         v                             v
//	 posted                   (copying)                      queued
//	    | completeSend            | completeWork                | completeWork
//	    v                         v                             v
//	  done                      done                          done
//
// A sub-chunk waits until the operations in op.Deps are done with the same sub-chunk. They need not be
// done with the whole chunk, which is what lets consecutive steps of a plan overlap. Sends and
// receives also wait for their turn on the channel. The states in parentheses are optional:
//
//   - deferred: its data, or that of an earlier send, is still being copied or converted;
//   - copying: it is moving from a bounce buffer to its destination, or being flushed to a GPU;
//   - starved: no scratch buffer is free for its output.
//
// Every path ends in markDone, which starts the dependents. Messages between local ranks take a
// shorter path; see localChannel.
//
// A subChunk holds no state itself, but refers to the state in its window. It is passed by value. Do not add a
// fifth field, or the compiler will no longer keep it in registers.
type subChunk struct {
	window   *window
	op       *program.Op
	opIndex  int32 // of op in Flow.Ops
	position int   // within the window, from 0 to subChunksPerWindow-1
}

// noBuffer stands for the absence of a scratch or bounce buffer.
const noBuffer = -1

// isDone reports whether the operation has completed s.
func (s subChunk) isDone() bool { return s.window.isDone(s.opIndex, s.position) }

// isReady reports whether all dependencies of the operation have completed s.
func (s subChunk) isReady() bool {
	for _, dep := range s.op.Deps {
		if !s.window.isDone(dep, s.position) {
			return false
		}
	}
	return true
}

// scratchBufOf returns the scratch buffer that the operation with index owner has taken for this
// sub-chunk, or noBuffer. The entry remains after the scratch buffer has been freed.
func (s subChunk) scratchBufOf(owner int32) int16 {
	return s.window.scratchBufs[entryOf(owner, s.position)]
}

// scratchBuf returns the scratch buffer that s has taken itself, or noBuffer.
func (s subChunk) scratchBuf() int16 { return s.scratchBufOf(s.opIndex) }

func (s subChunk) setScratchBuf(scratchBuf int16) {
	s.window.scratchBufs[entryOf(s.opIndex, s.position)] = scratchBuf
}

// bounce returns the bounce buffer that s has taken from its channel, or noBuffer.
func (s subChunk) bounce() int16 { return s.window.bounces[entryOf(s.opIndex, s.position)] }

func (s subChunk) setBounce(bounce int16) { s.window.bounces[entryOf(s.opIndex, s.position)] = bounce }

// bouncePool returns the owner of the bounce buffer of s, which must have one.
func (s subChunk) bouncePool() *staging.ScratchBufs {
	return s.window.pools[entryOf(s.opIndex, s.position)]
}

func (s subChunk) setBouncePool(pool *staging.ScratchBufs) {
	s.window.pools[entryOf(s.opIndex, s.position)] = pool
}

// releaseBounce frees the bounce buffer of s, if it has one.
func (s subChunk) releaseBounce() {
	if bounce := s.bounce(); bounce != noBuffer {
		s.bouncePool().Put(bounce)
	}
}

// id returns the requestID of the given kind for s, in the form that transports and queues take.
func (s subChunk) id(kind requestKind) uint64 {
	window := s.window.number % windowsInFlight
	return uint64(kind) | uint64(s.position)<<positionShift | uint64(window)<<windowShift | uint64(s.opIndex)<<indexShift
}

// A requestID identifies a transport request or queued work. It comes back with the completion, and
// leads to the sub-chunk without a lookup:
//
//	63            32        23     16 15       8 7      0
//	|     index     | place  | window | position |  kind  |
//
// The index is that of an operation or, for a fingerprint or an acknowledgment, of a route. The window is the
// window's number modulo windowsInFlight. job.Place adds the place to the requests of the transport.
type requestID uint64

const (
	positionShift = 8
	windowShift   = 16
	indexShift    = 32
)

// A requestKind is the event that a completion stands for.
type requestKind uint8

const (
	subChunkDone   requestKind = iota // a send, receive, reduction or copy
	subChunkCopied                    // the copy or flush that delivers a received message
	fingerprintSent
	fingerprintReceived
	ackSent // see pacing.go
	ackReceived
)

func (id requestID) kind() requestKind { return requestKind(id) }
func (id requestID) position() int     { return int(uint8(id >> positionShift)) }
func (id requestID) window() int       { return int(uint8(id >> windowShift)) }
func (id requestID) index() int32      { return int32(id >> indexShift) }

// subChunkAt returns the sub-chunk of an operation at the given position of w.
func (l *loop) subChunkAt(w *window, opIndex int32, position int) subChunk {
	return subChunk{window: w, op: &l.flow.Ops[opIndex], opIndex: opIndex, position: position}
}

// subChunkOf returns the sub-chunk that id identifies.
func (l *loop) subChunkOf(id requestID) subChunk {
	return l.subChunkAt(l.windows.at(id.window()), id.index(), id.position())
}

// chunkOf returns the plan's number for the chunk of op.
func (l *loop) chunkOf(op *program.Op) int { return l.program.Chunks[op.Chunk] }

// lengthOf returns the size of s in bytes of the wire datatype.
func (l *loop) lengthOf(s subChunk) int {
	return l.partition.subChunkLen(l.chunkOf(s.op), s.window.number, s.position)
}

// offsetOf returns the offset in bytes of s from the start of its chunk in the job's buffers.
func (l *loop) offsetOf(s subChunk) int {
	return l.bufferBytes(l.partition.subChunkOffset(s.window.number, s.position))
}

// tagOf hashes the place of s in the collective into a message tag, which the receiver verifies. The
// factors are the usual odd constants of multiplicative hashing.
func (l *loop) tagOf(s subChunk) uint32 {
	numberInChunk := s.window.number*subChunksPerWindow + s.position
	return uint32(l.chunkOf(s.op))*0x9e3779b1 ^ uint32(numberInChunk+1)*0x85ebca6b
}

// locate returns the region and offset of s in loc, which is a scratch buffer, the source or the result.
// A program refers only to buffers that contain the chunk.
func (l *loop) locate(s subChunk, loc program.Location) (transport.MemoryRegion, int) {
	j := l.job
	switch loc.In {
	case program.Scratch:
		return l.executor.scratchBufs.At(s.scratchBufOf(loc.N))
	case program.Source:
		chunkOff, _ := j.Layout.Source(l.program.Rank, l.chunkOf(s.op))
		return j.Source.Region, j.Source.Off + chunkOff + l.offsetOf(s)
	}

	if l.spills(s) {
		return l.executor.scratchBufs.At(l.spill)
	}
	return j.Result.Region, l.resultOffset(s)
}

// resultOffset returns the offset in bytes of s in the region of the result.
func (l *loop) resultOffset(s subChunk) int {
	chunkOff, _ := l.job.Layout.Result(l.program.Rank, l.chunkOf(s.op))
	return l.job.Result.Off + chunkOff + l.offsetOf(s)
}

// bytesAt returns the first size bytes of s in loc.
func (l *loop) bytesAt(s subChunk, loc program.Location, size int) mem.Memory {
	region, off := l.locate(s, loc)
	return region.Memory().Slice(off, size)
}

// elementsAt returns all elements of s in loc. length is l.lengthOf(s), which is the size in a scratch buffer.
// In the source and the result, the size may differ, because they hold the job's own datatype and not the
// wire datatype. But the result of a quantized job holds the wire datatype until it is decoded.
func (l *loop) elementsAt(s subChunk, loc program.Location, length int) mem.Memory {
	if loc.In == program.Source || (loc.In == program.Result && !l.job.Quantizes()) {
		length = l.bufferLen(s, length)
	}
	region, off := l.locate(s, loc)
	return region.Memory().Slice(off, length)
}
