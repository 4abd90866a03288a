//go:build !purego && !race && !go1.28

package lane

// StoreRelease stores v in *p after all earlier loads and stores. Unlike atomic.StoreUint64, it does not wait
// until the CPU owns the cache lines of those stores.
//
// On amd64, the CPU gives every store that order. The Go memory model does not promise that the compiler keeps it, but
// the gc compiler emits all stores of a function in program order, and after the loads that precede them.
//
// A compiler that reordered them would corrupt data in silence, so the build constraint admits only the releases of Go
// that were tested. To add a release, run the tests with it, and raise the constraint in all three release_* files.
func StoreRelease(p *uint64, v uint64) { *p = v }

// Fence orders the earlier calls of StoreRelease before later loads.
func Fence()

// finishLoads orders the earlier loads before a later atomic one. On amd64, loads never overtake each other.
func finishLoads() {}
