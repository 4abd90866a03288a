//go:build !amd64 || purego

package intranode

// claim has no instruction here.
func claim([]byte) {}
