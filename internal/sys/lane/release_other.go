//go:build !amd64 || purego || race || go1.28

package lane

import "sync/atomic"

// StoreRelease stores v in *p after all earlier loads and stores.
func StoreRelease(p *uint64, v uint64) { atomic.StoreUint64(p, v) }

// Fence orders the earlier calls of StoreRelease before later loads.
//
// Go's atomic stores already do so, except under the race detector in memory outside the Go heap.
func Fence() {
	var word atomic.Uint32
	word.Add(1)
}

// finishLoads orders the earlier loads before a later atomic one, which alone could overtake them.
func finishLoads() { Fence() }
