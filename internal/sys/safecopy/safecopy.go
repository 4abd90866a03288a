// Package safecopy copies memory that may be unmapped or read-only.
package safecopy

import (
	"runtime/debug"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/transport"
)

// Copy is like [preempt.Copy], but returns [transport.ErrFault] instead of crashing.
func Copy(dst, src []byte) error { return Do(func() { preempt.Copy(dst, src) }) }

// Do calls f and returns [transport.ErrFault] if it panics, as it does on a memory fault.
func Do(f func()) (err error) {
	old := debug.SetPanicOnFault(true)
	defer func() {
		debug.SetPanicOnFault(old)
		if err != nil { // f did not return
			_ = recover()
		}
	}()

	err = transport.ErrFault // the result unless f returns
	f()
	return nil
}
