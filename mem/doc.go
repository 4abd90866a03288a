// Package mem describes host and device buffers and allocates memory outside the Go heap.
//
// A [Memory] is a view of a byte range, which it does not own. [Of] makes one from a slice, and [At]
// from an address on a GPU. Programs need it for the buffers of an allreduce.Request that are not Go
// slices, and transports to describe what they send. A [Block] owns a page-aligned allocation.
//
// The race detector cannot see memory outside the Go heap, so builds with -race allocate blocks on
// the Go heap instead. So do builds for systems other than Linux, macOS and Windows.
package mem
