// Package mem describes host and device buffers and allocates memory outside the Go heap.
//
//   - A [Memory] is a non-owning view of a byte range in host or device memory.
//   - A [Block] owns a page-aligned allocation.
//   - A [Pool] hands out reusable slots from a bounded set of blocks, which it pins if possible.
//
// The race detector cannot see memory outside the Go heap, so builds with -race allocate blocks on
// the Go heap instead. So do builds for systems other than Linux, macOS and Windows.
package mem
