package intranode

import "unsafe"

// word returns the word at off, which must be a multiple of 8.
func (s segment) word(off int) *uint64 { return (*uint64)(unsafe.Pointer(&s[off])) }

func (s segment) history() *history { return (*history)(unsafe.Pointer(&s[historyOffset])) }
