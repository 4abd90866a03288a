//go:build !linux

package mem

func lastLevelCacheSize() int { return 0 }
