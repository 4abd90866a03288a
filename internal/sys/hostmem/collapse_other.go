//go:build !linux

package hostmem

// collapse returns false because only Linux has MADV_COLLAPSE.
func collapse(uintptr) bool { return false }
