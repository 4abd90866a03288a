package health

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
)

var errReplaced = fmt.Errorf("%w: Shrink or Grow has replaced this group; use the group it returned", errs.ErrAborted)

// A latch holds the first error of a group on this rank. The error is set in two steps. claim decides which
// error is the first. release then lets the callback of OnAbort save the flight record, and only afterward
// shows the error to the program, which may exit at once. A latch is safe for concurrent use.
//
//	healthy -- claim --> stopped -- release --> the program sees the error
type latch struct {
	cause    atomic.Pointer[error] // nil until claim
	released atomic.Pointer[error] // the same, once the program may see it; see Err
	onAbort  atomic.Pointer[func()]

	ctx    context.Context // canceled by release
	cancel context.CancelCauseFunc

	ended   context.Context // see Watch
	end     context.CancelCauseFunc
	watched atomic.Bool // Watch has been called
}

func (l *latch) init() {
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	l.ended, l.end = context.WithCancelCause(context.Background())
}

// claim makes err the cause unless there is one, and returns the cause.
func (l *latch) claim(err error) error {
	l.cause.CompareAndSwap(nil, &err)
	return *l.cause.Load()
}

// release shows the cause to the program, and passes it to interrupt. It may be called again.
func (l *latch) release(interrupt func(error)) {
	l.notifyAbort()

	cause := l.cause.Load()
	l.released.Store(cause)
	l.end(l.Err())
	interrupt(*cause)
	l.cancel(*cause)
}

// Watch returns the context behind Group.Done. It is canceled when Err becomes non-nil, with that error as its
// cause. It is also canceled if a peer disappears while the store is unavailable, although that does not abort
// the group. The monitor looks for such peers only once Watch has been called.
func (l *latch) Watch() context.Context {
	l.watched.Store(true)
	if err := l.Err(); err != nil { // the caller may have seen it while release is still running
		l.end(err)
	}
	return l.ended
}

// Err returns the error for new calls if the group is aborted or closed, and nil otherwise. The program may
// exit as soon as it sees that error. After an abort, Err therefore stays nil until the callback of OnAbort,
// which saves the flight record, has returned.
func (l *latch) Err() error { return newAbortedError(l.released.Load()) }

// stopError is like Err, but is set as soon as the monitor has stopped.
func (l *latch) stopError() error { return newAbortedError(l.cause.Load()) }

func (l *latch) stopped() bool { return l.cause.Load() != nil }

// Failure returns the first error, unless the group is healthy or was closed or replaced in good order.
func (l *latch) Failure() error {
	cause := l.cause.Load()
	if cause == nil {
		return nil
	}
	// An orderly Close stores exactly ErrClosed, hence the comparison with ==. An error that wraps ErrClosed is a
	// failure: some rank closed the group during an operation.
	if *cause == errs.ErrClosed || errors.Is(*cause, errReplaced) {
		return nil
	}
	return *cause
}

// OnAbort arranges for f to be called once with the result of Failure, before the running operations
// are interrupted.
func (l *latch) OnAbort(f func(error)) {
	// A concurrent second call of once waits for the first, so no caller of release can overtake f.
	once := sync.OnceFunc(func() { f(l.Failure()) })
	l.onAbort.Store(&once)
	l.notifyAbort() // the group may have failed already
}

func (l *latch) notifyAbort() {
	if f := l.onAbort.Load(); f != nil && l.Failure() != nil {
		(*f)()
	}
}

// Bind returns a context that is also canceled when the group is aborted or closed.
func (l *latch) Bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(l.ctx, func() { cancel(context.Cause(l.ctx)) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// AwaitAbort waits until the group has stopped, but at most for timeout. A rank calls it before it publishes a
// vague error, to give a rank that knows the real cause time to publish first.
func (l *latch) AwaitAbort(timeout time.Duration) {
	select {
	case <-l.ctx.Done():
	case <-time.After(timeout):
	}
}

// closeError returns Err if the group has failed, and nil if it is healthy or replaced.
func (l *latch) closeError() error {
	if l.Failure() == nil {
		return nil
	}
	return l.stopError()
}
