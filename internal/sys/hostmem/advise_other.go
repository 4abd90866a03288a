//go:build !linux || race

package hostmem

// AdviseHuge does nothing. Only Linux has transparent huge pages, and with the race detector, blocks are
// on the Go heap, whose pages the runtime manages.
func AdviseHuge([]byte) {}
