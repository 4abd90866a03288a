//go:build !linux

package hostmem

func lastLevelCacheSize() int { return 0 }
