//go:build race

package shm

import "sync/atomic"

// fences is only a target for the read-modify-write operation in fence. Its value has no meaning.
var fences atomic.Uint32

// fence orders earlier stores before later loads. Under the race detector, atomic operations do not
// guarantee this for memory outside the Go heap.
func fence() { fences.Add(1) }
