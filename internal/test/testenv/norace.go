//go:build !race

package testenv

// Race reports whether the race detector is enabled. Race builds are slower, allocate more and keep
// mem.Block memory on the Go heap.
const Race = false
