package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/transport"
)

// windowsInFlight bounds the windows that have begun and not ended.
const windowsInFlight = 4

// window is the state of one window in flight: for every operation a bit for each of its units, and the slots that they have.
type window struct {
	number      int
	pending     int                      // units of operations not done yet
	asyncCopies int                      // of these, copies to the caller's result that a device makes
	done        []uint8                  // by operation: bit u is unit u
	slot        []int16                  // by operation*windowUnits+u: its slot, or -1
	bounce      []int16                  // the same: the slot of its channel that it passes through, or -1
	regions     []transport.MemoryRegion // by 2*chunk, and 1 more for the result's: see loop.register
}

const allSubChunks = 1<<subChunksPerWindow - 1

func newWindow(f *program.Flow, chunks int) *window {
	return &window{
		done:    make([]uint8, len(f.Ops)),
		slot:    make([]int16, len(f.Ops)*subChunksPerWindow),
		bounce:  make([]int16, len(f.Ops)*subChunksPerWindow),
		regions: make([]transport.MemoryRegion, 2*chunks),
	}
}

// reset readies w for window number of a message: units that the chunk is too short for count as done.
func (w *window) reset(p *program.Program, f *program.Flow, part *partition, number int) {
	w.number, w.pending, w.asyncCopies = number, 0, 0
	for i := range f.Ops {
		w.done[i] = allSubChunks
		for u := range subChunksPerWindow {
			*w.slotOf(int32(i), u), *w.bounceOf(int32(i), u) = -1, -1
			if _, n := part.subChunk(p.Chunks[f.Ops[i].Chunk], number, u); n > 0 {
				w.done[i] &^= 1 << u
				w.pending++
			}
		}
	}
}

func (w *window) isDone(i int32, u int) bool { return w.done[i]>>u&1 != 0 }

// ready says that every operation that o waits for has done unit u.
func (w *window) ready(o *program.Op, u int) bool {
	for _, d := range o.Deps {
		if !w.isDone(d, u) {
			return false
		}
	}
	return true
}

func (w *window) slotOf(i int32, u int) *int16 { return &w.slot[int(i)*subChunksPerWindow+u] }

func (w *window) bounceOf(i int32, u int) *int16 { return &w.bounce[int(i)*subChunksPerWindow+u] }

// requestID packs what the end of a step must say into a request's ID, or a queue's ticket.
type requestID uint64

type requestKind uint8

const (
	subChunkDone   requestKind = iota // a message, or work on a unit
	subChunkCopied                    // what came through a channel's slot is where it belongs
	fingerprintSent
	fingerprintReceived
)

// subChunkID names unit u of operation i in window w. Windows in flight are few, so their number modulo windowsInFlight tells them apart.
func subChunkID(kind requestKind, w int, i int32, u int) uint64 {
	return uint64(kind) | uint64(u)<<8 | uint64(w%windowsInFlight)<<16 | uint64(i)<<32
}

func fingerprintID(kind requestKind, channel int) uint64 { return uint64(kind) | uint64(channel)<<32 }

func (t requestID) kind() requestKind { return requestKind(t) }
func (t requestID) subChunk() int     { return int(t >> 8 & 0xff) }
func (t requestID) window() int       { return int(t >> 16 & 0xff) }
func (t requestID) index() int32      { return int32(t >> 32) }
