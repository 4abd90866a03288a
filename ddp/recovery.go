package ddp

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

// maxRetries limits the recoveries of one transaction in which no rank turns out to have failed.
const maxRetries = 3

// recover continues with the surviving ranks if cause permits it, and otherwise fails the job.
func (j *Job) recover(ctx context.Context, cause error) error {
	for cause != nil {
		canContinue := j.err == nil && ctx.Err() == nil && recoverable(cause)
		if !canContinue || j.retries >= maxRetries {
			return j.fail(ctxerr.Wrap(ctx, cause)) // cause may come from another rank
		}

		g, err := j.nextGroup(ctx, cause)
		if err != nil {
			return j.fail(err)
		}

		j.adopt(g)
		if j.speaksForJob() {
			joining := len(j.joiners.ranks)
			j.logger().Warn("continuing with the remaining ranks", "step", j.step, "ranks", g.Size()-joining,
				"joining", joining, "cause", cause)
		}
		cause = j.convene(ctx, j.currentStage()) // another rank may fail meanwhile
	}
	return nil
}

// nextGroup returns the group of the survivors. If this rank cannot be one of them, it tries to join again.
func (j *Job) nextGroup(ctx context.Context, cause error) (*allreduce.Group, error) {
	var g *allreduce.Group
	err := j.dissolveSubgroup(ctx, cause)
	if err == nil {
		g, err = j.whole.Recover(membership.WithJoiners(ctx, j.describeJoiners()), j.causeForGroup(cause))
	}
	if err != nil {
		if ctx.Err() == nil && j.mayRejoin(err) {
			return j.rejoin(ctx, cause)
		}
		return nil, err
	}

	if len(g.Lost()) == 0 { // no rank has failed, so the cause may recur
		j.retries++
		j.unshrunk = g
	}
	return g, nil
}

// recoverable reports whether a group without the ranks that failed or left could avoid err.
func recoverable(err error) bool {
	_, aborted := errors.AsType[*allreduce.RankError](err)
	transient := aborted || errors.Is(err, errDeparture) || errors.Is(err, errAdmission)
	return transient && !errors.Is(err, allreduce.ErrMismatch)
}

// dissolveSubgroup closes the subgroup, if there is one. It returns an error if this rank must leave the job.
//
// Shrink tests the connections between the ranks, and evicts one end of a broken link. But a link may fail in
// the subgroup and still pass the test of the whole group, so that recovery would repeat without effect. If the
// previous recovery of the whole group has removed no rank, the subgroup is therefore shrunk first, which decides
// who must go.
//
// All ranks of the subgroup must agree on whether to do that, so the condition uses j.unshrunk. j.retries would
// not do, because a rank that is one transaction ahead has counted differently.
func (j *Job) dissolveSubgroup(ctx context.Context, cause error) error {
	defer j.closeSubgroup()

	shrunkToNoEffect := j.whole == j.unshrunk
	linkMayBeBroken := shrunkToNoEffect && !errors.Is(cause, allreduce.ErrTimeout) // Shrink would wait for a stuck rank
	if !j.inSubgroup() || !linkMayBeBroken {
		return nil
	}

	connected, err := j.group.Shrink(ctx)
	if errors.Is(err, allreduce.ErrEvicted) || errors.Is(err, allreduce.ErrMismatch) {
		return fmt.Errorf("%w; %w", cause, err)
	}
	if err == nil { // any other error will recur in the whole group
		_ = connected.Close()
	}
	return nil
}

// describeJoiners returns the ranks of the whole group that Recover may exclude without any loss of state.
func (j *Job) describeJoiners() membership.Joiners {
	if j.Joining() {
		return membership.Joiners{Ranks: []int{j.whole.Rank()}}
	}

	// The overdue ranks are those because of which watchJoiners may have aborted the group.
	joiners := membership.Joiners{Ranks: j.joiners.ranks, Overdue: j.joiners.unready}
	if j.joiners.overdue.Load() {
		joiners.Overdue = j.joiners.ranks
	}
	return joiners
}

// causeForGroup returns cause in the form in which Recover must see it.
//
// Recover does not know errDeparture, so that becomes a plain abort. So does a timeout during an admission, unless it
// names a joining rank. The timeout may be the deadline of a joining rank, which has waited in convene while the others
// were making any number of calls. Or it may name a rank that is only sending the state to a stuck joining rank. In
// neither case may Recover take the named rank for stuck.
func (j *Job) causeForGroup(cause error) error {
	duringAdmission := j.Joining() || errors.Is(cause, errAdmission)
	mayMislead := duringAdmission && errors.Is(cause, allreduce.ErrTimeout) && !j.blamesJoiningRank(cause)
	if mayMislead || errors.Is(cause, errDeparture) {
		return fmt.Errorf("%w: %s", allreduce.ErrAborted, cause.Error())
	}
	return cause
}

// blamesJoiningRank reports whether err holds another rank responsible that is known to lack the state.
func (j *Job) blamesJoiningRank(err error) bool {
	e, ok := errors.AsType[*allreduce.RankError](err)
	members := j.whole.Members()
	isNamed := func(rank int) bool { return members[rank].LaunchRank == e.LaunchRank }
	return ok && slices.ContainsFunc(j.joiners.ranks, isNamed)
}
