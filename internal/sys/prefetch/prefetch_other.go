//go:build !amd64 || purego

package prefetch

// Write does nothing on this platform.
func Write([]byte) {}
