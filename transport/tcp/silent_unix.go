//go:build unix && !linux

package tcp

// ackState cannot tell here.
func ackState(fd int) (acknowledged uint64, unacked bool) { return 0, false }
