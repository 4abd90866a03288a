// Package preempt divides long operations on memory into pieces, between which the runtime can stop
// the goroutine.
//
// The runtime cannot preempt the built-in copy and clear, assembly or a raw system call. If a garbage
// collection begins during one of these, all other goroutines stay stopped until it returns.
//
// Dividing the work into pieces is not enough. The runtime preempts with a signal, which almost never arrives
// in the short time between two pieces. A goroutine also notices a pending request in the stack check at the
// start of a function, so the loop must call such a function between the pieces; see [Point].
package preempt

import (
	"hash/crc32"
	"slices"
)

// MaxBytes is the size of a piece. It takes 0.1 ms to copy, or about 1 ms if every page faults. It
// is also the size from which the built-in copy bypasses the cache on amd64, so smaller pieces would
// slow large copies down.
const MaxBytes = 1 << 20

// Point lets the runtime preempt the goroutine if it has asked to. It takes about a nanosecond.
//
//go:noinline
func Point() {
	leaf() // the compiler omits the stack check of a function that calls no other
}

//go:noinline
func leaf() {}

// Clear is like the built-in clear, but can be preempted after every MaxBytes.
func Clear[T any](s []T) {
	for piece := pieceLen[T](); len(s) > piece; s = s[piece:] {
		clear(s[:piece])
		Point()
	}
	clear(s)
}

// Copy is like the built-in copy, but can be preempted before it starts and after every MaxBytes.
//
//go:noinline
func Copy[T any](dst, src []T) int {
	n := min(len(dst), len(src))
	if isSmall := n*sizeOf[T]() <= MaxBytes; isSmall {
		return copy(dst, src)
	}

	piece := pieceLen[T]()
	if startsWithin(dst, src[:n]) {
		// Go backward, so that no piece overwrites a part of src that has yet to be read.
		for end := n; end > 0; end -= piece {
			start := max(0, end-piece)
			copy(dst[start:end], src[start:end])
			Point()
		}
		return n
	}

	for start := 0; start < n; start += piece {
		end := min(start+piece, n)
		copy(dst[start:end], src[start:end])
		Point()
	}
	return n
}

// UpdateCRC32 is like [crc32.Update] with the IEEE table, but can be preempted after every MaxBytes.
func UpdateCRC32(sum uint32, b []byte) uint32 {
	for piece := range slices.Chunk(b, MaxBytes) {
		sum = crc32.Update(sum, crc32.IEEETable, piece) // includes a stack check
	}
	return sum
}

// pieceLen returns the number of elements in a piece, which is at least 1.
func pieceLen[T any]() int { return max(1, MaxBytes/max(1, sizeOf[T]())) }
