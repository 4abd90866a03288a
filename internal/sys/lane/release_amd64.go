//go:build !purego && !race

package lane

// StoreRelease stores v in *p after all earlier loads and stores. Unlike atomic.StoreUint64, it does not wait
// until the CPU owns the cache lines of those stores.
//
// On amd64, every store has that order, and the compiler does not move a store past another access to memory.
func StoreRelease(p *uint64, v uint64) { *p = v }

// Fence orders the earlier calls of StoreRelease before later loads.
func Fence()

// finishLoads orders the earlier loads before a later atomic one. On amd64, loads never overtake each other.
func finishLoads() {}
