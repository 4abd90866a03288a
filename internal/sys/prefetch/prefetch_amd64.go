//go:build !purego

package prefetch

// Write requests exclusive ownership of b's cache lines, so that a later write does not
// stall on other CPUs that have read them.
//
//go:noescape
func Write(b []byte)
