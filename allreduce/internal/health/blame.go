package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/transport"
)

var (
	errLeft      = fmt.Errorf("%w: it closed the group, but this operation needs it", errs.ErrPeerLeft)
	errShrinking = fmt.Errorf("%w: it called Shrink, so all ranks must do the same", errs.ErrAborted)
	errExcluded  = fmt.Errorf("%w: another rank called Shrink to exclude it, so all ranks must call Shrink or Recover", errs.ErrAborted)
	// errRecovering reaches the ranks of the group that is being recovered, and those of its subgroups.
	errRecovering = fmt.Errorf("%w: another rank called Recover, so all ranks must do the same", errs.ErrAborted)
	// errGone describes a rank that has disappeared while the store was unavailable. It may have closed the group
	// or crashed, and only the store could tell which.
	errGone = fmt.Errorf("%w or %w: it no longer accepts connections", errs.ErrPeerLeft, transport.ErrPeerLost)
)

// A blamer turns errors and membership states into errs.RankErrors. Each names the responsible rank, and says
// what this rank was doing at the time. A blamer only builds errors, and never aborts the group. It is safe for
// concurrent use.
type blamer struct {
	*roster
	ops         *record.Log
	peerTimeout time.Duration
	connected   atomic.Bool // the bootstrap is over
}

// Attribute converts err to an errs.RankError that names the rank most likely responsible. An error
// can match several cases, so their order matters.
func (b *blamer) Attribute(err error) *errs.RankError {
	if rankErr, ok := errors.AsType[*errs.RankError](err); ok {
		return b.translate(rankErr)
	}
	op, fromTransport := errors.AsType[*transport.OpError](err)
	missing, fromStore := errors.AsType[*rdzv.MissingError](err)
	canceled := errors.Is(err, context.Canceled)

	switch {
	case fromStore && len(missing.Missing) > 0 && !canceled: // an exchange through the store timed out
		return b.Blame(missing.Missing[0], fmt.Errorf("%w: %w", errs.ErrAborted, err))
	case isExhausted(err):
		return b.Blame(b.rank, fmt.Errorf("%w: %w", errs.ErrAborted, err))

	// If ranks disagree, there is no telling which of them is wrong.
	case errors.Is(err, job.ErrEarlierMismatch), errors.Is(err, transport.ErrTruncated):
		return b.rankError(-1, "", fmt.Errorf("%w: %w", errs.ErrMismatch, err))
	case errors.Is(err, errs.ErrMismatch), errors.Is(err, errs.ErrConfigMismatch):
		return b.rankError(-1, "", err)

	case fromTransport && errors.Is(err, transport.ErrPeerClosed):
		return b.Blame(op.Peer, fmt.Errorf("%w: it closed or aborted the group, but this operation needs it", errs.ErrPeerLeft))
	case fromTransport && errors.Is(err, transport.ErrPeerLost):
		return b.Blame(op.Peer, err)

	// A transport error that only reports the end of the context is not the peer's fault.
	case canceled, errors.Is(err, context.DeadlineExceeded):
		return b.Blame(b.rank, fmt.Errorf("%w by the caller's context: %w", errs.ErrAborted, err))
	case fromTransport && op.Peer >= 0:
		return b.Blame(op.Peer, err)
	default:
		return b.Blame(b.rank, fmt.Errorf("%w: %w", errs.ErrAborted, err))
	}
}

// isExhausted reports whether this process ran out of file descriptors, memory or ephemeral ports, which is
// never a peer's fault. EADDRNOTAVAIL can also mean that the host lacks a local address, but package tcp
// returns another error in that case.
func isExhausted(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) ||
		errors.Is(err, syscall.ENOMEM) || errors.Is(err, syscall.ENOBUFS) || errors.Is(err, syscall.EADDRNOTAVAIL)
}

// Blame returns an error that attributes a failure of the running operation to rank.
func (b *blamer) Blame(rank int, err error) *errs.RankError {
	return b.rankError(rank, b.stage(), err)
}

// rankError is like Blame with an explicit stage.
func (b *blamer) rankError(rank int, stage string, err error) *errs.RankError {
	e := b.processError(rank, err)
	e.Op, e.Seq = b.ops.Operation()
	e.Stage = cmp.Or(e.Stage, stage)
	return e
}

// processError is like Blame for a failure that was learned from the store, and not from the running operation.
// It leaves the operation out of the error, because that operation may still complete before the monitor stops.
// When the monitor does stop, withOperation adds the operation that is running then.
func (b *blamer) processError(rank int, err error) *errs.RankError {
	e := &errs.RankError{Rank: rank, Err: b.withLaunchRanks(err)}
	if !b.connected.Load() && rank != b.rank {
		e.Stage = fmt.Sprintf("rank %d was connecting", b.self())
	}
	return b.Identify(e)
}

// withOperation returns err with the running operation, if err is an *errs.RankError that names none.
func (b *blamer) withOperation(err error) error {
	e, ok := err.(*errs.RankError) //nolint:errorlint // a wrapper has already formatted its text
	name, seq := b.ops.Operation()
	if !ok || e.Op != "" || name == "" {
		return err
	}

	named := *e // other goroutines may be reading e
	named.Op = name
	named.Seq = seq
	named.Stage = b.stage()
	return &named
}

// stage describes the state of the running operation for errs.RankError.Stage.
func (b *blamer) stage() string {
	if name, _ := b.ops.Operation(); name == "" {
		return ""
	}

	peer := b.ops.WaitingFor()
	switch {
	case peer == b.rank && b.ops.Running() != 0: // a collective that waits for its own rank waits for the GPU
		return fmt.Sprintf("rank %d was waiting for its GPU's default stream or Request.WaitEvent", b.self())
	case peer >= 0:
		return b.waitingStage(peer)
	}
	return fmt.Sprintf("rank %d was transferring data", b.self())
}

// CheckFingerprint returns an error if the fingerprint received from peer differs from this rank's.
func (b *blamer) CheckFingerprint(peer int, own, received []byte) error {
	theirs, err := wire.ParseFingerprint(received)
	if err != nil {
		return b.Blame(peer, fmt.Errorf("%w: %w", transport.ErrProtocol, err))
	}
	mine, err := wire.ParseFingerprint(own)
	if err != nil {
		return err
	}

	if mine == theirs {
		return nil
	}
	return b.mismatchError(b.self(), mine, b.LaunchRank(peer), theirs)
}

// waitingStage returns errs.RankError.Stage for a wait for peer, which may be -1.
func (b *blamer) waitingStage(peer int) string {
	if peer < 0 {
		return fmt.Sprintf("rank %d was waiting for any rank", b.self())
	}
	return fmt.Sprintf("rank %d was waiting for rank %d", b.self(), b.LaunchRank(peer))
}

// blameStraggler returns an error that wraps cause and adds late.reason to its text. If the search has found a
// straggler, the error names that process, even if it is not a member of this group.
func (b *blamer) blameStraggler(late straggler, stage string, cause error) *errs.RankError {
	rank := -1
	if late.member != nil {
		rank = b.rankOf(late.member)
	}

	if late.reason != "" {
		cause = fmt.Errorf("%w: %s", cause, late.reason)
	}

	e := b.rankError(rank, stage, cause)
	if isOutsider := late.member != nil && rank < 0; isOutsider {
		e.LaunchRank = late.member.LaunchRank
		e.Host = late.member.Label()
	}
	return e
}

// messageError is like blameStraggler for the message of wait.
func (b *blamer) messageError(late straggler, wait Wait, cause error) *errs.RankError {
	e := b.blameStraggler(late, b.waitingStage(wait.Peer), cause)
	e.Op = wait.Name
	e.Seq = wait.Seq
	return e
}

// Unanswered is like Monitor.Overdue, but does not look for the straggler, and names no rank.
func (b *blamer) Unanswered(wait Wait, cause error) *errs.RankError {
	return b.messageError(straggler{}, wait, cause)
}

// PeerLeft returns the error for an operation that needs rank, which has closed the group.
func (b *blamer) PeerLeft(rank int) *errs.RankError { return b.rankError(rank, "", errLeft) }

func (b *blamer) departureError(d membership.Departure) *errs.RankError {
	if d.Shrinking {
		return b.Blame(d.Rank, errShrinking)
	}
	return b.Blame(d.Rank, errLeft)
}

// blameDeparted returns an error if a rank has departed without entering the running collective, and otherwise
// nil. A rank that departed after entering the collective has done its part, so the collective can complete.
func (b *blamer) blameDeparted(state *membership.State) *errs.RankError {
	for _, d := range state.Departures {
		if d.Collectives < b.ops.Running() {
			return b.departureError(d)
		}
	}
	return nil
}

// impliedError returns the error that state implies for this rank, or nil if the group is healthy.
func (b *blamer) impliedError(state *membership.State) *errs.RankError {
	switch {
	case state.Evicted:
		return b.processError(b.rank,
			fmt.Errorf("%w: the other ranks continued without this one; call Join to return", membership.ErrEvicted))
	case state.Replaced:
		return b.processError(-1, errReplaced)
	case state.Abort != nil:
		return b.abortError(state.Abort)
	}

	// The loss of the store alone does not abort the group. If the store was embedded in a member that had not
	// left, however, that member has crashed.
	for _, f := range state.Findings {
		if f.State == membership.Failed {
			return b.processError(f.Rank, fmt.Errorf("%w: it runs the embedded store: %w", transport.ErrPeerLost, state.StoreErr))
		}
	}
	return nil
}

// abortError converts the abort in the store to this rank's error.
func (b *blamer) abortError(abort *membership.Abort) *errs.RankError {
	switch abort.Kind {
	case membership.LeaseEnded, membership.Banned:
		return b.processError(abort.Rank, fmt.Errorf("%w: %s", transport.ErrPeerLost, abort.Detail))
	case membership.LeftEarly:
		return b.processError(abort.Rank, errLeft)
	case membership.Stalled:
		return b.processError(abort.Rank, fmt.Errorf("%w: %s", errs.ErrAborted, abort.Detail))
	case membership.Unreachable:
		return b.processError(abort.Rank, fmt.Errorf("%w: %w", transport.ErrPeerLost, membership.ErrUnreachable))
	}
	return b.Identify(decodeCause([]byte(abort.Detail))) // a rank has published its error
}

// newAbort returns the form in which the other ranks receive e.
func (b *blamer) newAbort(e *errs.RankError, kind membership.AbortKind) membership.Abort {
	return membership.Abort{Kind: kind, Rank: e.Rank, Reporter: b.rank, Detail: string(encodeCause(e))}
}
