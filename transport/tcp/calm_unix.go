//go:build unix && !linux

package tcp

// useReno is a no-op on systems other than Linux.
func useReno(fd int) {}
