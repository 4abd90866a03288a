//go:build !amd64 || purego

package prefetch

// Write does nothing on this platform.
func Write([]byte) {}

// WritePair does nothing on this platform.
func WritePair(*uint64) {}

// Read does nothing on this platform.
func Read(*uint64) {}
