package job

import (
	"context"
	"sync/atomic"
)

// Control ends runs from outside, and says for whom they wait. Any goroutine may use it.
type Control struct {
	cause      atomic.Pointer[error]
	waitingFor atomic.Int64 // 1 + the rank whose data is missing, 0: none
}

// Abort makes the current run, and every later one, return err. It is false if there was an error before, which stays.
func (s *Control) Abort(err error) bool { return s.cause.CompareAndSwap(nil, &err) }

// Aborted is what Raise was called with, or nil.
func (s *Control) Aborted() error {
	if p := s.cause.Load(); p != nil {
		return *p
	}
	return nil
}

// Err is why a run has to end, or nil.
func (s *Control) Err(ctx context.Context) error {
	if err := s.Aborted(); err != nil {
		return err
	}
	return ctx.Err()
}

// CauseOr is why a wait ended with err: the run has to end, or err itself.
func (s *Control) CauseOr(ctx context.Context, err error) error {
	if cause := s.Err(ctx); cause != nil {
		return cause
	}
	return err
}

// SetWaitingFor notes that the run waits for rank, or for nobody (-1).
func (s *Control) SetWaitingFor(rank int) { s.waitingFor.Store(int64(rank) + 1) }

// WaitingFor is the rank whose data the current run is waiting for, or -1.
func (s *Control) WaitingFor() int { return int(s.waitingFor.Load()) - 1 }
