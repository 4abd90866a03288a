//go:build unix && !linux && !darwin

package tcp

// Unacknowledged never reports any data on these systems, so Flush does not wait.
func (acks) Unacknowledged(fd int) (bool, error) { return false, nil }
