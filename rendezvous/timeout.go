package rendezvous

import (
	"context"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/runclock"
)

// WithRunningTimeout returns a context that is canceled once this process has run for d. It has no deadline,
// because a suspension, as by SIGSTOP or a debugger, counts for only a fraction of d. A [Store] can limit
// the renewal of a lease with it, so that a process that resumes asks the server before it gives up.
func WithRunningTimeout(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return runclock.WithTimeout(parent, d, nil)
}
