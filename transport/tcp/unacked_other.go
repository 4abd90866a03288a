//go:build unix && !linux && !darwin

package tcp

// unacknowledged never reports any data on these systems, so Flush does not wait.
func unacknowledged(fd int) (bool, error) { return false, nil }
