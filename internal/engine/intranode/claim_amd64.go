//go:build !purego

package intranode

// prefetchWrite asks for the cache lines of b, which others have read, so that writing them
// soon does not have to wait.
//
//go:noescape
func prefetchWrite(b []byte)
