//go:build unix && !linux

package stream

// MoveToHomeCPU is a no-op on systems without thread affinity.
func (t *Transport) MoveToHomeCPU() {}
