// Package runclock provides timeouts that count only the time in which this process runs. A process
// that resumes after SIGSTOP, a breakpoint or a VM pause must not blame its peers for the delay.
package runclock

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// steps is the number of intervals into which a timeout is divided. A suspension of any length
// consumes one of them.
const steps = 8

// WithTimeout returns a context that is canceled with cause once the process has run for d. The
// context has no deadline of its own.
func WithTimeout(parent context.Context, d time.Duration, cause error) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	go func() {
		for range steps {
			if !sleep.For(ctx, d/steps) {
				return
			}
		}
		cancel(cause)
	}()
	return ctx, func() { cancel(nil) }
}
