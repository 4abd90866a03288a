package lane

import "unsafe"

// slots is the array of slots of one direction.
type slots struct {
	first unsafe.Pointer
	size  uintptr // of a slot
}

// endOf returns typed views of the shared memory of one end, whose slots have the given size. The counters follow the
// slots, so that a whole Slot lies within b even if it starts at the last of the smallest slots.
func endOf(b []byte, slotSize int) (slots, *counters) {
	b = b[:SlotCount*slotSize+countersSize]
	return slots{first: unsafe.Pointer(&b[0]), size: uintptr(slotSize)}, (*counters)(unsafe.Pointer(&b[SlotCount*slotSize]))
}

// at returns the slot for the piece with the given number, counting from 0.
func (s *slots) at(number uint64) *Slot {
	return (*Slot)(unsafe.Add(s.first, uintptr(number%SlotCount)*s.size))
}

// Loan returns the loan in s, whose form is [Lent].
func (s *Slot) Loan() *Loan { return (*Loan)(unsafe.Pointer(&s.data)) }

// FinishedOffset returns the byte offset of Share.Finished of the loan in the next slot, in the memory of the peer's end.
func (l *Lane) FinishedOffset() int {
	slot, _ := l.Awaited()
	return slot + slotHeaderSize + int(unsafe.Offsetof(Loan{}.Share)+unsafe.Offsetof(Share{}.Finished))
}
