//go:build unix && !linux

package stream

// SetLocalRank is a no-op on systems without thread affinity.
func (t *Transport) SetLocalRank(i, n int) {}

// MoveToHomeCPU is a no-op on systems without thread affinity.
func (t *Transport) MoveToHomeCPU() {}
