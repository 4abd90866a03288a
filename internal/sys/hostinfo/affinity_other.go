//go:build !linux

package hostinfo

// PinnedCPU returns false, because only Linux is known to pin processes.
func PinnedCPU() (cpu int, ok bool) { return 0, false }
