package mem

import "math/bits"

// slab is one block of a pool, divided into units of a page. Its pool owns it.
type slab struct {
	pool   *Pool
	block  *Block
	memory Memory
	unit   int // bytes
	free   buddyAllocator
	slots  []Slot // slots[i] is the slot that begins at unit i
}

// newSlab maps n bytes, unit times a power of two, for p.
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

// alloc returns a slot of unit<<order bytes of which the holder sees n, or nil.
func (s *slab) alloc(n, order int) *Slot {
	i, ok := s.free.alloc(order)
	if !ok {
		return nil
	}
	slot := &s.slots[i]
	slot.n, slot.order, slot.inUse = n, order, true
	return slot
}

// release takes slot back.
func (s *slab) release(slot *Slot) {
	slot.inUse = false
	s.free.release(slot.off/s.unit, slot.order)
}
