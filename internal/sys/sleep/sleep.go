// Package sleep provides forms of time.Sleep that can be interrupted.
package sleep

import (
	"context"
	"time"
)

// For waits until d has passed or ctx is done. It reports whether ctx is still active afterward.
func For(ctx context.Context, d time.Duration) bool {
	UnlessClosed(ctx.Done(), d)
	return ctx.Err() == nil
}

// UnlessClosed waits until d has passed or done is closed.
func UnlessClosed(done <-chan struct{}, d time.Duration) {
	select {
	case <-time.After(d):
	case <-done:
	}
}
