package allreduce

import (
	"fmt"
	"runtime"
)

// errInOperator is for calls that would wait for the collective whose operator makes them.
var errInOperator = fmt.Errorf("%w: an operator calls the group whose collective it is part of, and would wait for itself; "+
	"call the group when the collective has returned", ErrInvalid)

// lock waits for the turn, which the caller then unlocks. That is until the running collective ends. Collectives themselves do not take it here.
func (g *Group) lock() error {
	if !g.mu.TryLock() {
		if g.inOperator() {
			return errInOperator
		}
		g.mu.Lock()
	}
	g.forget() // the caller may change what is known of its memory
	return nil
}

// inOperator says that the calling goroutine is in an operator of the user's, called by a collective
// of this group.
func (g *Group) inOperator() bool {
	operating := g.operatorGoroutine.Load()
	return operating != 0 && operating == goroutineID()
}

// goroutineID is the calling goroutine's number, from 1, as stack traces begin with it: "goroutine 1 [running]:".
func goroutineID() (number uint64) {
	var trace [40]byte
	text := string(trace[:runtime.Stack(trace[:], false)])
	_, _ = fmt.Sscanf(text, "goroutine %d", &number) // 0 if traces change their form: then nobody is warned
	return number
}
