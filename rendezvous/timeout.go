package rendezvous

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/runclock"
)

// WithRunningTimeout returns a context that is canceled once this process has run for d. A suspension of the
// process, as by SIGSTOP or a debugger, counts for at most an eighth of d, however long it lasts. The time of
// the cancellation is therefore not known in advance, and the context has no deadline of its own.
//
// A [Store] can use it to limit the renewal of a lease. A process that resumes after a long suspension then
// asks the server whether the lease still exists, instead of giving it up at once.
func WithRunningTimeout(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return runclock.WithTimeout(parent, d, nil)
}
