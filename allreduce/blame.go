package allreduce

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/intranode"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// fail aborts the group on all ranks because the running operation failed with err, and returns the
// group's first error. No transport request is outstanding afterward.
func (g *Group) fail(err error) error {
	if errors.Is(err, transport.ErrTruncated) {
		// Truncation is a symptom of mismatched calls. The peer has this rank's fingerprint, so
		// give it time to publish the more precise error.
		select {
		case <-g.aborted:
		case <-time.After(publishTimeout):
		}
	}
	e := g.publishError(g.attribute(err))
	g.closeTransports()
	g.runner.Load().Drain()
	return e
}

// attribute converts err to a RankError that names the rank most likely responsible.
func (g *Group) attribute(err error) *RankError {
	var rankErr *RankError
	if errors.As(err, &rankErr) {
		return rankErr
	}
	var op *transport.OpError
	var missing *rendezvous.MissingError
	switch {
	case errors.As(err, &missing) && len(missing.Missing) > 0 && !errors.Is(err, context.Canceled):
		return g.rankError(missing.Missing[0], g.stage(), fmt.Errorf("%w: %w", ErrAborted, err))
	case isExhausted(err):
		return g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w: %w", ErrAborted, err))
	case errors.Is(err, intranode.ErrRootMismatch), errors.Is(err, transport.ErrTruncated):
		return g.rankError(-1, "", fmt.Errorf("%w: %w", ErrMismatch, err))
	case errors.Is(err, ErrMismatch):
		return g.rankError(-1, "", err)
	case errors.Is(err, transport.ErrPeerClosed) && errors.As(err, &op):
		return g.rankError(op.Peer, g.stage(), fmt.Errorf("%w while other ranks were still communicating", ErrClosed))
	case errors.Is(err, transport.ErrPeerLost) && errors.As(err, &op):
		return g.rankError(op.Peer, g.stage(), err)
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w by the caller's context: %w", ErrAborted, err))
	case errors.As(err, &op) && op.Peer >= 0:
		return g.rankError(op.Peer, g.stage(), err)
	}
	return g.rankError(g.cfg.Rank, g.stage(), fmt.Errorf("%w: %w", ErrAborted, err))
}

// isExhausted reports whether this process ran out of file descriptors or memory, which is never a
// peer's fault.
func isExhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) ||
		errors.Is(err, syscall.ENOMEM) || errors.Is(err, syscall.ENOBUFS)
}

// rankError returns an error that attributes a failure of the running operation to rank.
func (g *Group) rankError(rank int, stage string, err error) *RankError {
	if rank != g.cfg.Rank && g.runner.Load() == nil {
		stage = fmt.Sprintf("rank %d was connecting", g.cfg.Rank)
	}
	e := &RankError{Rank: rank, Stage: stage, Err: err}
	e.Op, e.Seq = g.progress.operation()
	if rank >= 0 && rank < len(g.members) {
		e.Host = g.members[rank].label()
	}
	return e
}

// stage describes the state of the running operation for RankError.Stage.
func (g *Group) stage() string {
	if name, _ := g.progress.operation(); name == "" {
		return ""
	}
	switch peer := g.waitingFor(); {
	case peer == g.cfg.Rank:
		return fmt.Sprintf("rank %d was waiting for Request.WaitEvent", peer)
	case peer >= 0:
		return fmt.Sprintf("rank %d was waiting for rank %d", g.cfg.Rank, peer)
	}
	return fmt.Sprintf("rank %d was transferring data", g.cfg.Rank)
}

// waitingFor returns the rank that the running operation is waiting for, or -1.
func (g *Group) waitingFor() int {
	if r := g.runner.Load(); r != nil {
		return r.WaitingFor()
	}
	return -1
}
