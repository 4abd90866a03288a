//go:build unix && !linux

package stream

// SetLocalRank is for systems that let threads choose a processor.
func (t *Transport) SetLocalRank(i, n int) {}

// MoveToHomeCPU does nothing: see Among.
func (t *Transport) MoveToHomeCPU() {}
