package mem

import "sync"

// defaultCacheSize is the LastCache of a machine that does not say it.
const defaultCacheSize = 8 << 20

// LastLevelCacheSize is the size in bytes of the processor's last-level cache: what processes write to less memory than that, others read without
// a way through the memory.
var LastLevelCacheSize = sync.OnceValue(func() int {
	if n := lastLevelCacheSize(); n > 0 {
		return n
	}
	return defaultCacheSize
})
