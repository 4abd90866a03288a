//go:build !amd64 || purego || race

package lane

// cpuClock is nil, so all stores are cached. On arm64 the timer is often too coarse for a single load, and
// non-temporal stores are only a hint. The race detector would not see accesses in assembly.
var cpuClock *clock
