package record

import (
	"context"
	"sync/atomic"
)

type idleKey struct{}

// anyIdle is set by the first call of WithIdle. Until then, a collective need not search its context.
var anyIdle atomic.Bool

// WithIdle returns a context for operations that may wait indefinitely, such as a worker's receive of its
// next request. Timeouts and warnings about slow operations do not apply to them; see allreduce.Idle.
func WithIdle(ctx context.Context) context.Context {
	anyIdle.Store(true)
	return context.WithValue(ctx, idleKey{}, true)
}

// IsIdle reports whether ctx derives from a result of WithIdle.
func IsIdle(ctx context.Context) bool { return anyIdle.Load() && ctx.Value(idleKey{}) != nil }
