package runclock

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// A limit is the result of WithLimit.
type limit struct {
	context.Context // is canceled with the cause when the limit expires

	// done replaces the channel of the embedded context. If it did not, package context would attach derived
	// contexts directly to the embedded one, and they would report Canceled instead of the DeadlineExceeded that
	// Err returns.
	done      chan struct{}
	closeDone func() // may be called again
	expired   atomic.Bool
	remaining atomic.Int64 // a time.Duration
}

type limitKey struct{}

// WithLimit is like context.WithTimeoutCause, but two kinds of time do not count toward d: time in which this
// process is suspended, and time in which paused reports true. It calls paused at intervals of d/8. The time
// of expiry is thus not known in advance, so the context has no deadline of its own.
//
// Err reports a cancellation of parent at once. Done and derived contexts follow asynchronously.
func WithLimit(parent context.Context, d time.Duration, cause error, paused func() bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	if ctx.Err() != nil {
		return ctx, func() { cancel(nil) }
	}

	l := &limit{Context: ctx, done: make(chan struct{})}
	l.remaining.Store(int64(d))
	l.closeDone = sync.OnceFunc(func() { close(l.done) })
	go func() {
		defer l.closeDone()
		if expired := l.count(max(d/steps, 1), paused); expired {
			l.expired.Store(true)
			cancel(cause)
		}
	}()
	return l, func() { cancel(nil) }
}

// count reports whether the time has run out before the context was canceled.
func (l *limit) count(step time.Duration, paused func() bool) bool {
	const schedulingDelay = time.Second

	excused := false // the previous step did not count
	for l.remaining.Load() > 0 {
		start := time.Now()
		if !sleep.For(l.Context, min(step, time.Duration(l.remaining.Load()))) {
			return false
		}

		// A sleep that took much too long indicates a suspension, and does not count. But never excuse a step for
		// that reason if the previous step did not count either. A process that is late every time is busy rather
		// than suspended, and its limit must still expire.
		suspended := time.Since(start) > step+schedulingDelay && !excused
		excused = suspended || paused()
		if !excused {
			l.remaining.Add(-int64(step))
		}
	}
	return l.Context.Err() == nil
}

func (l *limit) Done() <-chan struct{} { return l.done }

func (l *limit) Err() error {
	if l.Context.Err() == nil {
		return nil
	}
	l.closeDone()
	if l.expired.Load() {
		return context.DeadlineExceeded
	}
	return l.Context.Err()
}

func (l *limit) Value(key any) any {
	if key == (limitKey{}) {
		return l
	}
	return l.Context.Value(key)
}

// Remaining returns about how long ctx has until its deadline or its innermost limit, but no more than most.
func Remaining(ctx context.Context, most time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		most = min(most, time.Until(deadline))
	}
	if l, ok := ctx.Value(limitKey{}).(*limit); ok {
		most = min(most, time.Duration(l.remaining.Load()))
	}
	return most
}
