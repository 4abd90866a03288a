package hostmem

import "sync"

// defaultCacheSize is assumed when the operating system does not report a cache size.
const defaultCacheSize = 8 << 20

// LastLevelCacheSize returns the size in bytes of the CPU's last-level cache, or 8 MiB if it is
// unknown.
var LastLevelCacheSize = sync.OnceValue(func() int {
	if n := lastLevelCacheSize(); n > 0 {
		return n
	}
	return defaultCacheSize
})
