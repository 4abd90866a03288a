package ddp

// Every collective call of a Job is a transaction (ADR 29). The ranks exchange a status, compute a
// result without overwriting their inputs, and commit with a barrier. If any rank passes the barrier,
// all ranks hold the result. After a failure, the survivors therefore only compare their numbers of
// commits: a rank that is behind commits too, and otherwise all repeat the transaction.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
)

// A status is what each rank sends to all others at the start of a transaction or a new group.
type status struct {
	commits, step, samples int64
	sum                    float64 // of Mean
	checksum               uint32  // of the state if checked is set, or of a reducer's layout
	call                   call
	origin                 origin
	checked, stop, leave   bool
}

// A call identifies the method that a rank is in, so that ranks that are out of step get a clear error.
type call uint8

const (
	callNext call = iota
	callReduce
	callMean
	callDo
	callClose
)

func (c call) String() string {
	return [...]string{"starting a step", "reducing gradients", "computing a mean", "evaluating or in Job.Do", "closing"}[c]
}

// origin describes a rank's state. A higher value makes a better source for the other ranks.
type origin uint8

const (
	late       origin = iota // its own, in a job that was already running
	initial                  // its own, at the start of the job
	replicated               // the job's
)

// errDeparture means that other ranks have announced that they are leaving.
var errDeparture = errors.New("a rank left")

// transact calls attempt, once per group, until it succeeds on this rank or is known to have on another.
func (j *Job) transact(ctx context.Context, attempt func() error) error {
	j.retries = 0

	// recover also advances j.commits, if another survivor has committed this transaction.
	before := j.commits
	for j.commits == before {
		j.attempting = true
		err := attempt()
		j.attempting = false // not deferred: after a panic, Close must not start a collective

		if err == nil {
			j.commits++
		} else if err := j.recover(ctx, err); err != nil {
			return err
		}
	}
	return nil
}

// setStatus makes s, completed with the job's own fields, the input of the next exchange.
func (j *Job) setStatus(s status) {
	s.commits = j.commits
	s.step = int64(j.step)
	s.origin = j.origin
	j.own[0] = s
}

// gather exchanges s with all ranks.
func (j *Job) gather(ctx context.Context, s status) error {
	j.setStatus(s)
	return j.exchange.Run(ctx)
}

// begin starts an attempt of a transaction.
func (j *Job) begin(ctx context.Context, s status) error {
	if err := j.gather(ctx, s); err != nil {
		return err
	}
	return j.compareCalls()
}

// compareCalls verifies that all ranks are in the same call. A joining rank cannot fail the others.
func (j *Job) compareCalls() error {
	outOfPlace := func(s status) bool { return s.origin == late && s.call != callNext }
	if outOfPlace(j.own[0]) {
		return fmt.Errorf("%w: this rank joined a running job and must start a step before %v",
			allreduce.ErrMismatch, j.own[0].call)
	}

	// A rank that is closing, or has just failed the check above, is about to leave the group.
	someClose := j.anyRank(func(s status) bool { return s.call == callClose })
	if someClose || j.anyRank(outOfPlace) {
		return errDeparture
	}

	first := j.statuses[0].call
	for rank, s := range j.statuses {
		if s.call != first {
			return fmt.Errorf("%w: rank 0 is %v, but rank %d is %v; a rank that has run out of data must "+
				"continue with empty batches or close the job", allreduce.ErrMismatch, first, rank, s.call)
		}
	}
	return nil
}

// anyRank reports whether a status of the latest exchange satisfies f.
func (j *Job) anyRank(f func(status) bool) bool { return slices.ContainsFunc(j.statuses, f) }

// switchTo replaces the group and catches up with the commits of its ranks.
func (j *Job) switchTo(ctx context.Context, g *allreduce.Group) (err error) {
	if j.group != nil {
		_ = j.group.Close() // g does not depend on it
	}

	j.group = g
	j.rank, j.size = g.Rank(), g.Size()
	j.statuses = make([]status, j.size)
	if j.exchange, err = g.Prepare(allreduce.AllGatherRequest(j.statuses, j.own[:])); err != nil {
		return err
	}

	// All ranks of a new group make this exchange, whichever call they are in, so only commits matters.
	if err := j.gather(ctx, status{}); err != nil {
		return err
	}
	for _, s := range j.statuses {
		j.commits = max(j.commits, s.commits)
	}
	return nil
}

// maxRetries limits the recoveries of one transaction in which no rank turns out to have failed.
const maxRetries = 3

// recover continues with the surviving ranks if cause permits it, and otherwise fails the job.
func (j *Job) recover(ctx context.Context, cause error) error {
	for cause != nil {
		canContinue := j.err == nil && ctx.Err() == nil && recoverable(cause)
		if !canContinue || j.retries >= maxRetries {
			return j.fail(ctxerr.Wrap(ctx, cause)) // cause may come from another rank
		}

		g, err := j.group.Shrink(ctx, stragglers(cause)...)
		if err != nil {
			return j.fail(fmt.Errorf("%w; cannot continue: %w", cause, err))
		}

		if len(g.Lost()) == 0 {
			j.retries++
		}
		if g.Rank() == 0 {
			j.Logger().Warn("continuing with the remaining ranks", "step", j.step, "ranks", g.Size(), "cause", cause)
		}

		cause = j.switchTo(ctx, g) // another rank may fail meanwhile
	}
	return nil
}

// recoverable reports whether err may not recur in a group without the ranks that failed or left.
func recoverable(err error) bool {
	_, aborted := errors.AsType[*allreduce.RankError](err)
	return (aborted || errors.Is(err, errDeparture)) && !errors.Is(err, allreduce.ErrMismatch)
}

// stragglers returns the rank that exceeded the operation timeout, for which Shrink must not wait.
func stragglers(err error) []int {
	e, ok := errors.AsType[*allreduce.RankError](err)
	if ok && errors.Is(err, allreduce.ErrTimeout) && e.Rank >= 0 {
		return []int{e.Rank}
	}
	return nil
}
