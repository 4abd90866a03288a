package lane

import "unsafe"

// isInHeap reports whether b, which is not empty, is part of an object that the Go runtime has allocated.
func isInHeap(b []byte) bool {
	base, _, _ := findObject(addressOf(b), 0, 0)
	return base != 0
}

// findObject returns the address of the object in the heap that contains p, or 0. Its comment in the runtime promises to
// keep the signature, because other packages link to it.
//
//go:linkname findObject runtime.findObject
func findObject(p, refBase, refOff uintptr) (base uintptr, span unsafe.Pointer, index uintptr)
