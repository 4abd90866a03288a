package intranode

import (
	"unsafe"

	"github.com/ringo-ccl/ringo/internal/sys/lane"
)

// word returns the word at off, which must be a multiple of 8.
func (s segment) word(off int) *uint64 { return (*uint64)(unsafe.Pointer(&s[off])) }

func (s segment) history() *history { return (*history)(unsafe.Pointer(&s[historyOffset])) }

// referenceIn returns the data of an entry whose message is not inline.
func referenceIn(s *lane.Entry) *reference { return (*reference)(unsafe.Pointer(&s.Data)) }
