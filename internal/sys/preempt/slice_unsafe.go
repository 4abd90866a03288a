package preempt

import "unsafe"

func sizeOf[T any]() int {
	var element *T
	return int(unsafe.Sizeof(*element))
}

// startsWithin reports whether the first element of a is an element of b.
func startsWithin[T any](a, b []T) bool {
	// The difference wraps around if a starts below b.
	offset := uintptr(unsafe.Pointer(unsafe.SliceData(a))) - uintptr(unsafe.Pointer(unsafe.SliceData(b)))
	return offset < uintptr(len(b)*sizeOf[T]())
}
