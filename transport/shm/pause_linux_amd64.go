//go:build !purego

package shm

// pause executes PAUSE, the spin-loop hint. It speeds up leaving the loop and yields execution
// resources to the sibling hyperthread.
//
//go:noescape
func pause()
