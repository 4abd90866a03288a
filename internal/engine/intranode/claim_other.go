//go:build !amd64 || purego

package intranode

// prefetchWrite has no instruction here.
func prefetchWrite([]byte) {}
