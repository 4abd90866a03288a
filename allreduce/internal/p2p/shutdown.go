package p2p

import (
	"context"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
)

// Busy reports whether a transfer is incomplete, so that closing the group has to abort it.
func (e *Engine) Busy() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.pending > 0
}

// Shutdown implements [health.Messages]. It makes later transfers fail.
func (e *Engine) Shutdown(context.Context) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.setError(errs.ErrClosed)
	return nil
}

// AnswerPeers implements [health.Messages]. The peers find out when the connections close.
func (e *Engine) AnswerPeers() {}
