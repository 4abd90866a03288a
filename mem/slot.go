package mem

// Slot is a page-aligned buffer from a [Pool], owned by the caller until Release. Its initial
// contents are unspecified.
//
// Calling any method after Release panics, because such a bug would otherwise corrupt results
// silently. The pool reuses Slot values, so the check works only until Get returns the same Slot
// again.
type Slot struct {
	slab  *slab
	off   int // within the slab
	n     int // requested length, at most unit<<order
	order int
	inUse bool
}

// Memory returns the slot's memory, which has the length passed to Get.
func (s *Slot) Memory() Memory {
	s.checkInUse("used after release")
	return s.slab.memory.Slice(s.off, s.n)
}

// Bytes returns the slot's bytes.
func (s *Slot) Bytes() []byte { return s.Memory().Bytes() }

// Slab returns the slab that contains the slot, so that one registration can cover all its slots. A
// slab stays mapped at least as long as any of its slots is in use.
func (s *Slot) Slab() Memory {
	s.checkInUse("used after release")
	return s.slab.memory
}

// Offset returns the slot's byte offset in its slab.
func (s *Slot) Offset() int {
	s.checkInUse("used after release")
	return s.off
}

// Release returns the slot to its pool. It must be called once, from any goroutine.
func (s *Slot) Release() { s.slab.pool.release(s) }

// checkInUse panics with the given description if s has been released.
func (s *Slot) checkInUse(misuse string) {
	if !s.inUse {
		//nolint:forbidigo // continuing after misuse would corrupt results
		panic("mem: slot " + misuse)
	}
}
