package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// Attribute converts err to an errs.RankError that names the rank most likely responsible. An error
// can match several cases, so their order matters.
func (m *Monitor) Attribute(err error) *errs.RankError {
	if rankErr, ok := errors.AsType[*errs.RankError](err); ok {
		return rankErr
	}
	op, fromTransport := errors.AsType[*transport.OpError](err)
	missing, fromStore := errors.AsType[*rendezvous.MissingError](err)
	canceled := errors.Is(err, context.Canceled)

	switch {
	case fromStore && len(missing.Missing) > 0 && !canceled: // an exchange through the store timed out
		return m.Blame(missing.Missing[0], fmt.Errorf("%w: %w", errs.ErrAborted, err))
	case isExhausted(err):
		return m.Blame(m.gen.Self, fmt.Errorf("%w: %w", errs.ErrAborted, err))

	// If ranks disagree, there is no telling which of them is wrong.
	case errors.Is(err, pipeline.ErrEarlierMismatch), errors.Is(err, transport.ErrTruncated):
		return m.rankError(-1, "", fmt.Errorf("%w: %w", errs.ErrMismatch, err))
	case errors.Is(err, errs.ErrMismatch), errors.Is(err, errs.ErrConfigMismatch):
		return m.rankError(-1, "", err)

	case fromTransport && errors.Is(err, transport.ErrPeerClosed):
		return m.Blame(op.Peer, fmt.Errorf("%w: it closed or aborted the group, but this operation needs it", errs.ErrPeerLeft))
	case fromTransport && errors.Is(err, transport.ErrPeerLost):
		return m.Blame(op.Peer, err)

	// A transport error that only reports the end of the context is not the peer's fault.
	case canceled, errors.Is(err, context.DeadlineExceeded):
		return m.Blame(m.gen.Self, fmt.Errorf("%w by the caller's context: %w", errs.ErrAborted, err))
	case fromTransport && op.Peer >= 0:
		return m.Blame(op.Peer, err)
	default:
		return m.Blame(m.gen.Self, fmt.Errorf("%w: %w", errs.ErrAborted, err))
	}
}

// isExhausted reports whether this process ran out of file descriptors or memory, which is never a
// peer's fault.
func isExhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) ||
		errors.Is(err, syscall.ENOMEM) || errors.Is(err, syscall.ENOBUFS)
}

// Blame returns an error that attributes a failure of the running operation to rank.
func (m *Monitor) Blame(rank int, err error) *errs.RankError {
	return m.rankError(rank, m.stage(), err)
}

// rankError is like Blame with an explicit stage.
func (m *Monitor) rankError(rank int, stage string, err error) *errs.RankError {
	e := m.processError(rank, err)
	e.Op, e.Seq = m.Ops.Operation()
	e.Stage = cmp.Or(e.Stage, stage)
	return e
}

// processError is like Blame for a failure that the store has revealed. The running operation has no part in
// that, and may complete before the monitor stops, so the error names none until then; see withOperation.
func (m *Monitor) processError(rank int, err error) *errs.RankError {
	e := &errs.RankError{Rank: rank, Err: m.withLaunchRanks(err)}
	connecting := m.plane.Load() == nil
	if connecting && rank != m.gen.Self {
		e.Stage = fmt.Sprintf("rank %d was connecting", m.self())
	}
	return m.Identify(e)
}

// withOperation returns err with the running operation, if err is an *errs.RankError that names none.
func (m *Monitor) withOperation(err error) error {
	e, ok := err.(*errs.RankError) //nolint:errorlint // a wrapper has already formatted its text
	name, seq := m.Ops.Operation()
	if !ok || e.Op != "" || name == "" {
		return err
	}

	named := *e // other goroutines may be reading e
	named.Op = name
	named.Seq = seq
	named.Stage = m.stage()
	return &named
}

// Identify sets the fields of e that follow from e.Rank, and returns e.
func (m *Monitor) Identify(e *errs.RankError) *errs.RankError {
	if m.isMember(e.Rank) {
		p := m.Describe(e.Rank)
		e.LaunchRank = p.LaunchRank
		e.Host = p.Host
		e.Group = p.Group
		return e
	}

	e.LaunchRank = -1
	if m.gen.IsSubgroup() {
		e.Group = m.cfg.Name
	}
	return e
}

// stage describes the state of the running operation for errs.RankError.Stage.
func (m *Monitor) stage() string {
	if name, _ := m.Ops.Operation(); name == "" {
		return ""
	}

	peer := m.Ops.WaitingFor()
	switch {
	case peer == m.gen.Self && m.Ops.Running() != 0: // a collective that waits for its own rank waits for the GPU
		return fmt.Sprintf("rank %d was waiting for Request.WaitEvent", m.self())
	case peer >= 0:
		return m.waitingStage(peer)
	}
	return fmt.Sprintf("rank %d was transferring data", m.self())
}
