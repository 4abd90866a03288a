//go:build unix && !linux

package tcp

// useReno has nothing to do where congestion control cannot be chosen by socket.
func useReno(fd int) {}
