//go:build linux && (!amd64 || purego)

package shm

// pause does nothing in this build.
func pause() {}
