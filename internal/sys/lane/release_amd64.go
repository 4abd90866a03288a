//go:build !purego && !race

package lane

// StoreRelease stores v in *p after all earlier loads and stores. Unlike atomic.StoreUint64, it does not wait
// until the CPU owns the cache lines of those stores.
//
// On amd64, the CPU gives every store that order. The Go memory model does not promise that the compiler keeps it, but
// the gc compiler emits all stores of a function in program order, and after the loads that precede them.
func StoreRelease(p *uint64, v uint64) { *p = v }

// Fence orders the earlier calls of StoreRelease before later loads.
func Fence()

// finishLoads orders the earlier loads before a later atomic one. On amd64, loads never overtake each other.
func finishLoads() {}
