package mem

import "unsafe"

// Of returns a view of the bytes of s as host memory, without copying. T must not contain pointers.
func Of[T any](s []T) Memory {
	if len(s) == 0 {
		return Memory{}
	}
	return Bytes(unsafe.Slice((*byte)(unsafe.Pointer(&s[0])), len(s)*int(unsafe.Sizeof(s[0]))))
}

// At returns a view of n bytes of d's memory starting at address. The caller retains ownership.
func At(d Device, address uintptr, n int) Memory {
	m := Memory{loc: &location{kind: OnDevice, device: d}}
	if n > 0 {
		// The next line means unsafe.Pointer(address). go vet rejects that form, because a uintptr does not keep
		// Go memory alive. Here the conversion is safe: device memory is not Go memory, and the slice is never
		// dereferenced.
		start := *(*unsafe.Pointer)(unsafe.Pointer(&address))
		m.b = unsafe.Slice((*byte)(start), n)
	}
	return m
}

// SliceOf views b as elements of T without copying; the view covers
// len(b)/sizeof(T) elements. b must be aligned for T on machines that fault on
// unaligned access; amd64 and arm64 do not.
func SliceOf[T any](b []byte) []T {
	var z T
	n := len(b) / int(unsafe.Sizeof(z))
	if n == 0 {
		return nil
	}
	return unsafe.Slice((*T)(unsafe.Pointer(&b[0])), n)
}

// Address returns the virtual address of m's first byte, or 0 for the zero Memory. Holding the
// address does not keep the memory alive or prevent it from moving.
func (m Memory) Address() uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(m.b))) }

// Contains reports whether inner is non-empty and lies entirely within outer. If so, it also
// returns inner's byte offset.
func Contains(outer, inner Memory) (off int, ok bool) {
	if len(inner.b) == 0 || len(outer.b) == 0 {
		return 0, false
	}
	outerStart, innerStart := outer.Address(), inner.Address()
	if innerStart < outerStart || innerStart+uintptr(len(inner.b)) > outerStart+uintptr(len(outer.b)) {
		return 0, false
	}
	return int(innerStart - outerStart), true
}

// Overlap reports whether a and b share at least one byte.
func Overlap(a, b Memory) bool {
	if len(a.b) == 0 || len(b.b) == 0 {
		return false
	}
	aStart, bStart := a.Address(), b.Address()
	return aStart < bStart+uintptr(len(b.b)) && bStart < aStart+uintptr(len(a.b)) // each starts before the other ends
}
