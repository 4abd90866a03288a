//go:build !amd64 || purego

package intranode

// prefetchWrite does nothing on this platform.
func prefetchWrite([]byte) {}
