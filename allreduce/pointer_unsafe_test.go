package allreduce_test

import "unsafe"

// unsafePointer is an element type that the collectives must reject.
type unsafePointer = unsafe.Pointer
