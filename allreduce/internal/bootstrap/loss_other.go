//go:build !linux

package bootstrap

// retransmissions returns 0, so this rank never paces its sends.
func retransmissions(int) int { return 0 }
