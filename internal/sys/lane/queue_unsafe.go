package lane

import "unsafe"

// entriesOf returns a typed view of the first Size bytes of b.
func entriesOf(b []byte) *[EntryCount]Entry {
	return (*[EntryCount]Entry)(unsafe.Pointer((*[Size]byte)(b)))
}

// lastWord returns a word in the second cache line of s.
func (s *Entry) lastWord() *uint64 { return (*uint64)(unsafe.Pointer(&s.Data[MaxInline-8])) }

// addressOf returns the address of the first byte of b.
func addressOf(b []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(b))) }
