package lane

import "encoding/binary"

const (
	// CacheLine is the size of a cache line in bytes.
	CacheLine = 64
	// SlotCount is the number of slots in each direction of a lane.
	SlotCount = 64
	// MaxNote is the most bytes that a slot can hold beside the name of a block. They fit in its first cache line.
	MaxNote = firstLineData - blockRefSize

	// CPUs tend to fetch cache lines in aligned pairs, so a slot has at least two.
	minSlotSize = 2 * CacheLine
	maxSlotSize = 8 * CacheLine

	slotHeaderSize = 16
	firstLineData  = CacheLine - slotHeaderSize
	blockRefSize   = 8
)

// WholeLines rounds n up to a multiple of CacheLine.
func WholeLines(n int) int { return (n + CacheLine - 1) &^ (CacheLine - 1) }

// A Form says where the data of a slot is.
type Form uint8

// The forms; see the package comment.
const (
	Inline Form = iota
	Staged
	Lent
)

// A Slot holds or describes one piece of a message. A slot of less than maxSlotSize bytes has only the beginning of
// data. A faulty peer can change a slot at any time, so no method trusts its contents.
type Slot struct {
	// state is stored last. Until then it has the value from the previous pass through the slots, so nobody needs
	// to clear it. The pass counts from 1, and comes first so that the word only increases.
	//
	//	| pass (48 bits) | exchangeable (1) | form (3) | length of the inline data (12) |
	state uint64
	// Label is for the users of the lane, who identify the message with it.
	Label uint64
	data  [maxSlotSize - slotHeaderSize]byte
}

const (
	formShift = 12
	passShift = 16

	lengthMask = 1<<formShift - 1
	formMask   = 7
	// exchangeable marks a staged piece that has no other readers, so that the reader may keep its block.
	exchangeable = 1 << (passShift - 1)
)

// minState returns the least state of the slot with the given number, counting from 0, once it is published.
func minState(number uint64) uint64 { return (number/SlotCount + 1) << passShift }

// Form returns the form of s. It may be none of the constants if the peer is faulty.
func (s *Slot) Form() Form { return Form(s.state>>formShift) & formMask }

// Inline returns the bytes in s itself: the note, and the data if the form is [Inline].
func (s *Slot) Inline() []byte { return s.data[:min(s.state&lengthMask, uint64(len(s.data)))] }

// blockRef returns the block that a staged piece lies in, and its length in bytes.
func (s *Slot) blockRef() (id blockID, length int) {
	ref := binary.LittleEndian.Uint64(s.data[MaxNote:])
	return blockID(ref), int(ref >> 32)
}

func (s *Slot) setBlockRef(id blockID, length int) {
	binary.LittleEndian.PutUint64(s.data[MaxNote:], uint64(id)|uint64(length)<<32)
}
