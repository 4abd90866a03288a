//go:build !purego

package prefetch

// Write requests exclusive ownership of b's cache lines, so that a later write does not
// stall on other CPUs that have read them.
//
//go:noescape
func Write(b []byte)

// WritePair is Write for the two cache lines from p on.
//
//go:noescape
func WritePair(p *uint64)

// Read starts loading the cache line of *p. Unlike a load, it cannot race with a write.
//
//go:noescape
func Read(p *uint64)
