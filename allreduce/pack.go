package allreduce

import (
	"sync"

	"github.com/ringo-ccl/ringo/mem"
)

// AllToAllV needs the parts of an Exchange in one slice. The functions in this file provide it. counts[i] is either
// len(parts[i]), or 0 to leave that part out.
//
// Separate parts could also be sent from where they lie, but not safely as messages, because a receive of the program
// with AnyTag could take them. One collective for each peer would avoid that, but costs a round trip for each, and every
// rank would wait for the longest part of each round.

// joinParts returns the concatenation of the parts without copying them. It reports false unless each part continues
// the previous one, within the capacity of the first. Beyond that capacity, adjacent memory may belong to another
// allocation.
func joinParts[T any](parts [][]T, counts []int) (joined []T, ok bool) {
	for i, part := range parts {
		switch spare := joined[len(joined):cap(joined)]; {
		case counts[i] == 0:
		case joined == nil:
			joined = part
		case len(spare) >= len(part) && &spare[0] == &part[0]:
			joined = joined[:len(joined)+len(part)]
		default:
			return nil, false
		}
	}
	return joined, true
}

// A packBuffer holds copies of parts. Its elements are words, so that it is aligned for every element type.
type packBuffer struct{ words []uint64 }

// packBuffers lets calls reuse their buffers. A new buffer for each call would miss the CPU's cache, and would make the
// garbage collector run up to twice as often.
var packBuffers = sync.Pool{New: func() any { return new(packBuffer) }}

// packParts returns the concatenation of the parts, in the memory of buffer.
func packParts[T any](buffer *packBuffer, parts [][]T, counts []int) []T {
	length := 0 // in bytes
	for i, part := range parts {
		length += mem.Of(part[:counts[i]]).Len()
	}
	if words := (length + 7) / 8; words > len(buffer.words) {
		buffer.words = make([]uint64, words)
	}

	packed := mem.SliceOf[T](mem.Of(buffer.words).Bytes()[:length])
	rest := packed
	for i, part := range parts {
		copied := mem.Copy(rest, part[:counts[i]])
		rest = rest[copied:]
	}
	return packed
}
