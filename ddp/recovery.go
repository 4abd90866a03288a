package ddp

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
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
			return j.fail(fmt.Errorf("%w; cannot continue: %w", cause, err))
		}

		j.adopt(g)
		if j.speaksForJob() {
			joining := len(j.joiners.ranks)
			j.Logger().Warn("continuing with the remaining ranks", "step", j.step, "ranks", g.Size()-joining,
				"joining", joining, "cause", cause)
		}
		cause = j.convene(ctx, j.currentStage()) // another rank may fail meanwhile
	}
	return nil
}

// nextGroup returns the group of the survivors. If this rank cannot be one of them, it tries to join again.
func (j *Job) nextGroup(ctx context.Context, cause error) (*allreduce.Group, error) {
	g, err := j.shrink(ctx, cause)
	if err != nil {
		if ctx.Err() == nil && j.mayRejoin(err) {
			return j.rejoin(ctx)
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

// shrink returns the successor of the whole group.
func (j *Job) shrink(ctx context.Context, cause error) (*allreduce.Group, error) {
	stragglers := j.stragglers(cause)
	if err := j.dissolveSubgroup(ctx, cause); err != nil {
		return nil, err
	}
	g, err := j.whole.Shrink(ctx, stragglers...)
	if !errors.Is(err, allreduce.ErrTimeout) {
		return g, err
	}

	// Shrink has timed out because some rank has not called it, and cause did not name that rank. This happens if
	// a joining rank was already stuck when another rank failed, or if the first timeout could not tell which of
	// several ranks was the straggler. Try again without the joining ranks and, if there is an OpTimeout, without
	// the rank that Shrink's own error names.
	excluded := slices.Clone(j.joiners.ranks)
	if rank := j.straggler(err); rank >= 0 && j.evictsStuck {
		excluded = append(excluded, rank)
	}
	if len(excluded) == 0 {
		return nil, err
	}
	return j.whole.Shrink(ctx, excluded...)
}

// dissolveSubgroup closes the subgroup, if there is one. It returns an error if this rank must leave the job.
//
// Shrink tests the connections between the ranks, and evicts one end of a broken link. But a link may fail in
// the subgroup and still pass the test of the whole group, so that recovery would repeat without effect. If the
// previous Shrink of the whole group has removed no rank, the subgroup is therefore shrunk first, which decides
// who must go.
//
// All ranks of the subgroup must agree on whether to do that, so the condition uses j.unshrunk. j.retries would
// not do, because a rank that is one transaction ahead has counted differently.
func (j *Job) dissolveSubgroup(ctx context.Context, cause error) error {
	defer j.closeSubgroup()

	shrunkToNoEffect := j.whole == j.unshrunk
	linkMayBeBroken := shrunkToNoEffect && !errors.Is(cause, allreduce.ErrTimeout) // for a timeout, see stragglers
	if !j.inSubgroup() || !linkMayBeBroken {
		return nil
	}

	connected, err := j.group.Shrink(ctx)
	if errors.Is(err, allreduce.ErrEvicted) {
		return err
	}
	if err == nil { // any other error will recur in the whole group
		_ = connected.Close()
	}
	return nil
}

// stragglers returns the ranks of the whole group for which Shrink must not wait.
func (j *Job) stragglers(cause error) []int {
	// These are the joining ranks because of which watchJoiners may have aborted the group.
	ranks := slices.Clone(j.joiners.unready)
	if j.joiners.overdue.Load() {
		ranks = slices.Clone(j.joiners.ranks)
	}

	straggler := j.straggler(cause)
	if straggler < 0 {
		return ranks
	}

	// A joining rank waits in convene while the others make any number of calls. That wait can exceed the
	// operation timeout although no rank is stuck, and the error then names a rank with the state. Do not evict
	// that rank. The ranks with the state recognize such a timeout by errAdmission.
	blamesRankWithState := !slices.Contains(j.joiners.ranks, straggler)
	if j.Joining() || (errors.Is(cause, errAdmission) && blamesRankWithState) {
		return ranks
	}
	return append(ranks, straggler)
}

// straggler returns the rank in the whole group of the process that err names, if err is a timeout, and otherwise -1.
// err may come from a subgroup, in which the process has another rank or is no member at all.
func (j *Job) straggler(err error) int {
	e, ok := errors.AsType[*allreduce.RankError](err)
	if !ok || !errors.Is(err, allreduce.ErrTimeout) {
		return -1
	}
	return slices.IndexFunc(j.whole.Members(), func(m allreduce.Member) bool { return m.LaunchRank == e.LaunchRank })
}
