package lifecycle

import (
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/shmqueue"
)

// A Flag is written under a lock and may be read without it. Unlike that of an [atomic.Bool], its Store is no fence:
// it follows all earlier accesses, but only releasing the lock orders it before later loads.
type Flag struct {
	_    [0]atomic.Uint64 // aligns word on 32-bit systems
	word uint64
}

// Load returns the value of f.
func (f *Flag) Load() bool { return atomic.LoadUint64(&f.word) != 0 }

// Store sets f to value.
func (f *Flag) Store(value bool) {
	var word uint64
	if value {
		word = 1
	}
	shmqueue.StoreRelease(&f.word, word)
}
