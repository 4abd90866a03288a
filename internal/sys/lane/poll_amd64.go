//go:build !purego && !race

package lane

// poll reports whether *word has reached least within so many attempts, which must be positive. Before each attempt,
// it prefetches the cache lines of rest, which starts at the beginning of a line.
//
//go:noescape
func poll(word *uint64, least uint64, rest []byte, attempts int) bool
