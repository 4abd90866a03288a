// Package runclock provides timeouts that count only the time in which this process runs. A process
// that resumes after SIGSTOP, a breakpoint or a VM pause must not blame its peers for the delay.
package runclock

import (
	"context"
	"runtime"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// steps is the number of sleeps into which a timeout is divided. However long the process is suspended, only
// the current sleep ends, so a suspension uses up at most one eighth of the timeout.
const steps = 8

// Yield lets all goroutines run that are runnable now, and then those that they wake. Call it before blaming
// a peer for silence. In a process with thousands of runnable goroutines, the peer's message may have arrived
// many seconds before the goroutine that reads it gets a turn. In an idle process, Yield returns at once.
func Yield() {
	runtime.Gosched()
	runtime.Gosched()
}

// WithTimeout returns a context that is canceled with cause once the process has run for d. It
// takes longer if goroutines have to wait for their turn; see [Yield]. The context has no deadline.
func WithTimeout(parent context.Context, d time.Duration, cause error) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	go func() {
		for range steps {
			if !sleep.For(ctx, d/steps) {
				return
			}
			Yield()
		}
		cancel(cause)
	}()
	return ctx, func() { cancel(nil) }
}
