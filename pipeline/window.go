package pipeline

import (
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// windowsInFlight is the maximum number of concurrent windows.
const windowsInFlight = 4

// A window is a small collective of its own. Window k runs every operation of the flow on sub-chunks 4k to 4k+3
// of its chunk, and holds the state of all of them. Windows do not affect the order of reductions. That order
// depends on the chunk that an element is in, and the buffer is divided into chunks before it is divided into
// windows.
//
//	          startWindow                   the last markDone
//	unused ----------------> running -----------------------------> complete
//	  ^                   (pending > 0)                          (pending == 0)
//	  |                                                               |
//	  +---------------------------------------------------------------+
//	        advanceWindows retires it, after all earlier windows
//
// Windows start and retire in order, but may complete in any order. Retiring a window releases its
// registrations, and window k+windowsInFlight then reuses the struct.
type window struct {
	number      int // within the collective
	pending     int // sub-chunks that are not done, over all operations
	asyncCopies int // pending sub-chunks whose copy is queued and may outlast the run; see isAsyncCopy

	done        []uint8                  // by operation; one bit per position
	scratchBufs []int16                  // by entryOf; a scratch buffer or noBuffer
	bounces     []int16                  // by entryOf; a bounce buffer or noBuffer
	pools       []*staging.ScratchBufs   // by entryOf; the owner of that bounce buffer
	regions     []transport.MemoryRegion // on-demand registrations; see regionOf
}

// allPositions is the value of window.done for an operation that is complete.
const allPositions = 1<<subChunksPerWindow - 1

// regionsPerChunk allows for a source and a result in different memory.
const regionsPerChunk = 2

// resize makes room in w, which has no registrations, for the flow of p.
func (w *window) resize(p *program.Program) {
	ops := len(p.Flow.Ops)
	w.done = resized(w.done, ops)
	w.scratchBufs = resized(w.scratchBufs, ops*subChunksPerWindow)
	w.pools = resized(w.pools, ops*subChunksPerWindow)
	w.bounces = resized(w.bounces, ops*subChunksPerWindow)
	w.regions = resized(w.regions, regionsPerChunk*len(p.Chunks))
}

// resized returns a slice of length n. It reuses the memory of s if possible, without clearing it.
func resized[E any](s []E, n int) []E { return slices.Grow(s[:0], n)[:n] }

// entryOf returns the index of a sub-chunk in window.scratchBufs and window.bounces.
func entryOf(opIndex int32, position int) int { return int(opIndex)*subChunksPerWindow + position }

// reset initializes w as the window with the given number. Empty sub-chunks, which lie past the end of
// their chunk, start out done.
func (w *window) reset(p *program.Program, part *partition, number int) {
	w.resize(p)
	w.number = number
	w.pending = 0
	w.asyncCopies = 0

	ops := p.Flow.Ops
	for i := range ops {
		chunk := p.Chunks[ops[i].Chunk]
		w.done[i] = allPositions
		for position := range subChunksPerWindow {
			entry := entryOf(int32(i), position)
			w.scratchBufs[entry] = noBuffer
			w.bounces[entry] = noBuffer
			if part.subChunkLen(chunk, number, position) > 0 {
				w.done[i] &^= 1 << position
				w.pending++
			}
		}
	}
}

// isDone reports whether an operation has completed its sub-chunk at the given position.
func (w *window) isDone(opIndex int32, position int) bool { return w.done[opIndex]>>position&1 != 0 }

// regionOf returns the entry for the registration of part, which is w's part of a chunk in the source
// or the result. The entry is nil if part has not been registered.
func (w *window) regionOf(chunk int32, part mem.Memory) *transport.MemoryRegion {
	entries := w.regions[regionsPerChunk*chunk:][:regionsPerChunk]
	if entries[0] == nil || entries[0].Memory().Address() == part.Address() {
		return &entries[0]
	}
	return &entries[1]
}

// windows holds the windows in flight.
type windows [windowsInFlight]window

// at returns the struct that the window with the given number uses.
func (ws *windows) at(number int) *window { return &ws[number%windowsInFlight] }

// advanceWindows retires complete windows in order and starts new ones. It returns the number of
// windows retired or started.
func (l *loop) advanceWindows() (events int) {
	for l.retired < l.started {
		oldest := l.windows.at(l.retired)
		if !l.canRetire(oldest) {
			break
		}
		l.setError(l.deregister(oldest))
		l.retired++
		events++
	}

	for l.started < l.partition.windows && l.started-l.retired < l.maxWindows {
		l.startWindow()
		events++
	}
	return events
}

// canRetire reports whether w is complete. As an exception, w may retire while copies to a GPU result are still
// running (see isAsyncCopy), provided that all windows have started. No later window of this run will then
// reuse its struct.
func (l *loop) canRetire(w *window) bool {
	if w.pending == 0 {
		return true
	}
	return l.asyncResult && l.started == l.partition.windows && w.pending == w.asyncCopies
}

// startWindow starts the next window and those of its reductions and copies that depend on nothing.
// The channels find its sends and receives themselves.
func (l *loop) startWindow() {
	w := l.windows.at(l.started)
	w.reset(l.program, &l.partition, l.started)
	l.started++

	for _, root := range l.flow.Roots {
		for position := range subChunksPerWindow {
			l.startIfReady(l.subChunkAt(w, root, position))
		}
	}
}
