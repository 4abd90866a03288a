package pipeline

import (
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/transport"
)

// windowsInFlight is the maximum number of concurrent windows.
const windowsInFlight = 4

// A window holds the completion state and slots of every sub-chunk operation in one window.
type window struct {
	number      int
	pending     int                      // incomplete sub-chunk operations
	asyncCopies int                      // pending operations that are asynchronous result copies
	done        []uint8                  // by operation; bit u is sub-chunk u
	slot        []int16                  // scratch slot or -1; see slotOf
	bounce      []int16                  // bounce buffer or -1; see bounceOf
	regions     []transport.MemoryRegion // on-demand registrations; see regionOf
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

// reset initializes w as the window with the given number. Empty sub-chunks start out done.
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

// ready reports whether all dependencies of o have completed sub-chunk u.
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

// A requestID identifies a transport request or queued work. It packs a kind, a sub-chunk, a window
// and an index.
type requestID uint64

type requestKind uint8

const (
	subChunkDone   requestKind = iota // a send, receive, reduction or copy
	subChunkCopied                    // the bounce buffer copy or flush that follows a receive
	fingerprintSent
	fingerprintReceived
)

// subChunkID returns the request ID for sub-chunk u of operation i in window w.
func subChunkID(kind requestKind, w int, i int32, u int) uint64 {
	return uint64(kind) | uint64(u)<<8 | uint64(w%windowsInFlight)<<16 | uint64(i)<<32
}

func fingerprintID(kind requestKind, channel int) uint64 { return uint64(kind) | uint64(channel)<<32 }

func (id requestID) kind() requestKind { return requestKind(id) }
func (id requestID) subChunk() int     { return int(id >> 8 & 0xff) }
func (id requestID) window() int       { return int(id >> 16 & 0xff) }
func (id requestID) index() int32      { return int32(id >> 32) }

// regionOf returns the cache entry for the registration of part. Each chunk has two entries,
// because its source and result may be different memory.
func (w *window) regionOf(chunk int32, part mem.Memory) *transport.MemoryRegion {
	pair := w.regions[2*chunk:][:2]
	if pair[0] == nil || pair[0].Memory().Address() == part.Address() {
		return &pair[0]
	}
	return &pair[1]
}
