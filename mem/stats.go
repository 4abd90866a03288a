package mem

// Stats describes the usage of a [Pool]. All sizes are in bytes.
type Stats struct {
	// Limit is the configured maximum, Mapped is the total size of the slabs, and Pinned is the
	// part of Mapped that is pinned.
	Limit, Mapped, Pinned int
	// InUse is the total size of the slots in use, each rounded up to a power of two. Peak is its
	// high-water mark.
	InUse, Peak int
	// Slots is the number of slots in use.
	Slots int
	// PinError is the most recent pinning error, or nil if pinning has never failed.
	PinError error
}

func (s *Stats) recordGet(n int) {
	s.Slots++
	s.InUse += n
	s.Peak = max(s.Peak, s.InUse)
}

func (s *Stats) recordRelease(n int) {
	s.Slots--
	s.InUse -= n
}
