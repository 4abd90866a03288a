//go:build !purego && !race

package lane

// poll reports whether *word has reached least within so many attempts, which must be positive. Before each attempt,
// it prefetches the cache lines of rest, which starts at the beginning of a line.
//
//go:noescape
func poll(word *uint64, least uint64, rest []byte, attempts int) bool

// fill copies data to s.data[offset:], and then stores label and state. It prefetches as much of later for writing.
//
// The reader is polling the first cache line of s. fill therefore copies from the end, and so writes that line last and all
// at once. Otherwise the reader would take the line away between the stores.
//
//go:noescape
func fill(s *Slot, offset int, data []byte, label, state uint64, later *Slot)
