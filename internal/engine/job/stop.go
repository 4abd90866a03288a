package job

import (
	"context"
	"sync/atomic"
)

// Stop ends runs from outside, and says for whom they wait. Any goroutine may use it.
type Stop struct {
	cause atomic.Pointer[error]
	waits atomic.Int64 // 1 + the rank whose data is missing, 0: none
}

// Raise makes the current run, and every later one, return err. It is false if there was an error before, which stays.
func (s *Stop) Raise(err error) bool { return s.cause.CompareAndSwap(nil, &err) }

// Raised is what Raise was called with, or nil.
func (s *Stop) Raised() error {
	if p := s.cause.Load(); p != nil {
		return *p
	}
	return nil
}

// Err is why a run has to end, or nil.
func (s *Stop) Err(ctx context.Context) error {
	if err := s.Raised(); err != nil {
		return err
	}
	return ctx.Err()
}

// Because is why a wait ended with err: the run has to end, or err itself.
func (s *Stop) Because(ctx context.Context, err error) error {
	if cause := s.Err(ctx); cause != nil {
		return cause
	}
	return err
}

// Await notes that the run waits for rank, or for nobody (-1).
func (s *Stop) Await(rank int) { s.waits.Store(int64(rank) + 1) }

// WaitingFor is the rank whose data the current run is waiting for, or -1.
func (s *Stop) WaitingFor() int { return int(s.waits.Load()) - 1 }
