//go:build !race

package shm

// fence orders earlier stores before later loads. Go's atomic operations already do so, except
// under the race detector; see fencerace_linux.go.
func fence() {}
