// Package safecopy copies memory that may be unmapped or read-only.
package safecopy

import (
	"runtime/debug"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/transport"
)

// Copy is like [preempt.Copy], but returns [transport.ErrFault] instead of crashing.
func Copy(dst, src []byte) (err error) {
	defer restore(debug.SetPanicOnFault(true), &err)

	err = transport.ErrFault          // the result unless the copy returns
	if len(src) <= preempt.MaxBytes { // saves a call, which matters for a small message
		copy(dst, src)
	} else {
		preempt.Copy(dst, src)
	}
	return nil
}

// Do calls f and returns [transport.ErrFault] if it panics, as it does on a memory fault.
func Do(f func()) (err error) {
	defer restore(debug.SetPanicOnFault(true), &err)

	err = transport.ErrFault // the result unless f returns
	f()
	return nil
}

// Restore must be deferred, with the result of debug.SetPanicOnFault(true). It resets the handling of faults, and recovers
// from a panic unless *ok is set. It is for a function whose result is false if it has had no effect.
func Restore(old bool, ok *bool) {
	debug.SetPanicOnFault(old)
	if !*ok {
		_ = recover()
	}
}

// restore resets the handling of faults to old, and recovers from a panic if *err is set. It must be
// deferred.
func restore(old bool, err *error) {
	debug.SetPanicOnFault(old)
	if *err != nil {
		_ = recover()
	}
}
