package allreduce

import "unsafe"

// minUncleared is the size in bytes from which makeUncleared skips the clearing. Below it, clearing is cheap. From it on,
// the runtime allocates whole pages, which are aligned for every type.
const minUncleared = 32 << 10

// makeUncleared is like make([]T, n), but leaves the elements undefined. Clearing a large slice takes about as long as
// receiving it from a local rank. T must not contain pointers, and the caller must overwrite all elements before the
// program or a peer can see them.
func makeUncleared[T any](n int) []T {
	var element T
	size := uintptr(n) * unsafe.Sizeof(element)
	if size < minUncleared {
		return make([]T, n)
	}
	return unsafe.Slice((*T)(mallocgc(size, nil, false)), n)
}

// mallocgc allocates memory that the garbage collector frees. Its comment in the runtime promises to keep the
// signature, because many packages link to it.
//
//go:linkname mallocgc runtime.mallocgc
func mallocgc(size uintptr, typ unsafe.Pointer, needzero bool) unsafe.Pointer
