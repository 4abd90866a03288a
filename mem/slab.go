package mem

import "math/bits"

// slab is a block owned by a pool and divided into page-sized units.
type slab struct {
	pool   *Pool
	block  *Block
	memory Memory
	unit   int // bytes
	free   buddyAllocator
	slots  []Slot // slots[i] is the slot that begins at unit i
}

// newSlab maps a slab of n bytes for p. n must be unit times a power of two.
func newSlab(p *Pool, n, unit int) (*slab, error) {
	block, err := AllocWith(n, AllocOptions{HugePages: true})
	if err != nil {
		return nil, err
	}
	s := &slab{pool: p, block: block, unit: unit}
	s.free = newBuddyAllocator(bits.Len(uint(n/unit)) - 1)
	s.slots = make([]Slot, n/unit)
	for i := range s.slots {
		s.slots[i].slab, s.slots[i].off = s, i*unit
	}
	return s, nil
}

// alloc returns a slot of length n that occupies unit<<order bytes, or nil if it does not fit.
func (s *slab) alloc(n, order int) *Slot {
	i, ok := s.free.alloc(order)
	if !ok {
		return nil
	}
	slot := &s.slots[i]
	slot.n, slot.order, slot.inUse = n, order, true
	return slot
}

// release returns slot to the slab.
func (s *slab) release(slot *Slot) {
	slot.inUse = false
	s.free.release(slot.off/s.unit, slot.order)
}
