package ddp

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// Next starts a step. Call it before selecting the step's samples, and after the previous update.
//
// The first call makes all ranks equal. It copies the state and the step from the rank with the highest step,
// or from the lowest such rank. If the names, shapes or types of the ranks' tensors differ, it returns
// [allreduce.ErrMismatch] with the first difference, unless state is a [Restorer]. Later calls copy the state
// to joining ranks in the same way, except that a difference fails only the joining rank. The job retains state
// for [Job.Close].
//
// A joining rank receives the state directly into its tensors. Any other rank receives only the tensors in
// which it differs. It needs extra memory for them, because it overwrites its own only after all have arrived,
// in case the source fails. Parts of sharded tensors are never copied; see [ErrRanksChanged].
//
// The others wait up to Config.Group.JoinTimeout for a joining rank to receive the state, and then continue
// without it.
//
// If the job has fewer ranks than Config.Group.MinSize, Next waits up to JoinTimeout for replacements. If too
// few arrive, it returns [allreduce.ErrTooFewRanks]. That error also matches ErrStopped if a rank has left on
// request during this call, so that a preempted job saves its state. A call of Stop or Leave on any rank ends
// the wait early, with ErrStopped on all ranks.
//
// Next returns [ErrStopped] or [ErrLeft] on request. It compares checksums of the state every Config.CheckEvery
// steps, before a rank leaves, and before a rank joins a job with sharded tensors. If they differ, it returns
// [ErrDiverged] with the rank and the tensor. It returns [allreduce.ErrInvalid] if the state has changed since
// a [Job.Checkpoint] or [Job.StartCheckpoint] at this step.
func (j *Job) Next(ctx context.Context, state State) error {
	if err := j.usable(); err != nil {
		return err
	}
	if state == nil {
		return invalidf("Next: state is nil")
	}
	if err := j.requireResume("Next"); err != nil {
		return err
	}
	if early := j.early; early != nil {
		j.early = nil
		j.state = state
		return early.err
	}
	if saved := j.checkpoints.latest; saved != nil && saved.first.step != j.step {
		j.checkpoints.latest = nil // a job that resumes from that checkpoint repeats the step since, with all its changes
	}
	if err := j.verifyCheckpoint(ctx, state); err != nil {
		return err
	}

	j.state = state
	j.declareParts(state)

	before := j.commits
	stop, err := j.agreeOnStep(ctx)
	hasRegrouped := j.history.sharded && j.history.changedIn > before // the transaction has then started no step
	if err == nil && hasRegrouped {
		return j.regroup(ctx)
	}
	j.startedAt = j.step
	j.usedShards = 0

	if err == nil {
		j.history.advanced = true
		j.partsSaved = false
		err = j.completeEntry(ctx)
	}
	if err == nil {
		err = j.watchViews()
	}
	if err == nil && stop != nil {
		j.stopped = true
		err = fmt.Errorf("ddp: step %d: %w", j.step, stop)
	}

	// The job starts to obey the cluster scheduler's requests to stop only after a successful Next. It thus takes
	// at least one step, even if the scheduler revokes its lease before startup is over.
	j.scheduler.setPosition(j.rank, j.step)
	if err == nil {
		j.scheduler.start(j)
	} else if errors.Is(err, ErrStopped) {
		j.scheduler.reportStop()
	}
	return err
}

// A stepStart holds what the attempts of one call of Next share.
type stepStart struct {
	own  status
	sums stateChecksum // the state does not change between attempts

	// deadline ends the wait for replacements. It is zero until the job is first seen to be too small.
	deadline time.Time
	// endWait tells the launcher that the wait for replacements is over. It is nil until that wait begins.
	endWait func()
}

// agreeOnStep runs the transaction of Next. stop wraps ErrStopped if the job stops instead of taking a step.
func (j *Job) agreeOnStep(ctx context.Context) (stop, err error) {
	j.inNext = true
	defer func() { j.inNext = false }()
	j.stopHeartbeats()

	if err := j.standBy(ctx); err != nil {
		return nil, err
	}

	start := stepStart{own: status{call: callNext, samplers: j.takeSamplers()}}
	defer func() {
		if start.endWait != nil {
			start.endWait()
		}
	}()

	err = j.transact(ctx, func() (err error) {
		stop, err = j.startStep(ctx, &start)
		if stop == nil {
			return err
		}

		// Adopt the request, so that a repeated attempt also stops if the rank that made it has failed.
		j.Stop()

		// Next normally ends without a barrier. A rank whose exchange has failed, and that then learns that another
		// rank has committed, assumes that training continues. That would be wrong after a stop, so the barrier makes
		// sure that all ranks have seen the stop.
		return j.barrier(j.group, ctx)
	})
	return stop, err
}

// completeEntry does what a joining rank has put off until it has the state. It does nothing on other ranks.
func (j *Job) completeEntry(ctx context.Context) error {
	if !j.entering {
		return nil
	}

	j.setEntering(j.whole, false)
	j.leaveOnSIGTERM()

	for _, r := range j.unallocated {
		if err := r.allocateArrays(ctx); err != nil {
			return err
		}
	}
	j.unallocated = nil
	return nil
}

// startStep is one attempt of Next. Each round exchanges statuses and then deals with one obstacle, such as a
// rank that lacks the state, a rank that leaves, or too few ranks. It returns when a round finds no obstacle
// and no process wants to join, or when the job stops.
func (j *Job) startStep(ctx context.Context, start *stepStart) (stop, err error) {
	for {
		j.divideSamples()
		if err := j.beginStep(ctx, start); err != nil {
			return nil, err
		}

		someLackState := j.anyRank(func(s status) bool { return s.origin != replicated })
		someJoin := j.anyRank(func(s status) bool { return s.origin == late })
		someStop := j.anyRank(func(s status) bool { return s.stop })
		someLeave := j.anyRank(func(s status) bool { return s.leave })
		someStay := j.anyRank(func(s status) bool { return !s.leave })
		someWaitedOut := j.anyRank(func(s status) bool { return s.waitedOut })
		tooFew := j.whole.Size() < j.minSize

		if !someLackState && !j.inSubgroup() {
			j.joiners.ranks = nil
		}

		// All ranks see the same statuses, so they take matching branches.
		switch {
		case someJoin && j.history.sharded && j.mustCompare():
			err = j.prepareComparison(start)
		case someLackState && j.history.sharded && (someJoin || j.regrouping()):
			err = j.admitToRegroup(ctx)
		case someLackState:
			err = j.replicate(ctx)
		case someStop || !someStay || (someLeave && tooFew):
			return ErrStopped, nil
		case j.afterClose != nil && j.history.closeSeenIn > 0:
			return nil, j.afterClose
		case someLeave && j.mustCompare():
			err = j.prepareComparison(start)
		case someLeave:
			if stop, err = j.letLeave(ctx); stop != nil {
				return stop, nil
			}
		case tooFew && someWaitedOut:
			return j.giveUpWaiting()
		case tooFew:
			err = j.awaitReplacements(ctx, start)
		default:
			var changed bool
			changed, err = j.admit(ctx)
			if !changed {
				return nil, err // nobody joined, so the step can start unless Grow failed
			}
		}
		if err != nil {
			return nil, err
		}
	}
}

// beginStep exchanges statuses with the pending requests, and checks the state if that is due.
func (j *Job) beginStep(ctx context.Context, start *stepStart) (err error) {
	if j.Joining() {
		start.sums = stateChecksum{} // this rank may have had the state before an eviction
	}
	if !start.sums.valid && j.checkIsDue() {
		if start.sums, err = j.checksum(j.state); err != nil {
			return err
		}
	}

	own := start.own
	own.checked, own.checksum = start.sums.valid, start.sums.total
	own.stop = j.stop.pending() || j.preempted.Load()
	own.leave = j.leave.pending()
	own.save = j.save.pending()
	own.waitedOut = !start.deadline.IsZero() && j.joinTimeout > 0 && time.Now().After(start.deadline)

	timer := j.watchJoiners()
	err = j.gather(ctx, own)
	stopTimer(timer)
	if err != nil {
		return err
	}

	j.joiners.unready = nil
	if err := j.compareCalls(); err != nil {
		return err
	}
	if j.anyRank(func(s status) bool { return s.save }) {
		j.history.saveRequestedIn = j.commits + 1
	}
	return j.compareStates(ctx, start.sums.tensors)
}

// replacementPoll is the pause between two looks for replacements, and for requests to stop waiting.
const replacementPoll = 20 * time.Millisecond

// awaitReplacements admits the processes that are waiting to join, or pauses if there are none.
func (j *Job) awaitReplacements(ctx context.Context, start *stepStart) error {
	if start.deadline.IsZero() {
		start.deadline = time.Now().Add(j.joinTimeout)
		start.endWait = j.reportShortage()
		if j.speaksForJob() {
			j.logger().Warn("waiting for replacements", "step", j.step, "ranks", j.whole.Size(), "min_size", j.minSize)
		}
	}

	j.scheduler.setPosition(j.rank, j.step) // only rank 0 listens to the scheduler, and the old rank 0 may have failed

	changed, err := j.admit(ctx)
	if changed || err != nil {
		return err
	}

	sleep.For(ctx, replacementPoll)
	return ctx.Err()
}

// giveUpWaiting returns the results of startStep when no replacements have arrived. After a departure on
// request, as in a preemption, that is a stop. After a failure, it is an error.
func (j *Job) giveUpWaiting() (stop, err error) {
	err = fmt.Errorf("%w: %d remain after waiting %v for replacements, but MinSize (RINGO_MIN_SIZE) is %d",
		allreduce.ErrTooFewRanks, j.whole.Size(), j.joinTimeout, j.minSize)
	if j.history.leaveSeenIn > j.commits {
		return fmt.Errorf("%w: %w", ErrStopped, err), nil
	}
	return nil, err
}

// replicate copies the state of the most senior rank to the ranks that do not have the job's state yet.
func (j *Job) replicate(ctx context.Context) error {
	defer stopTimer(j.watchJoiners())
	source := j.statuses[j.senior()]

	// The other ranks take part only for the sake of those that lack the state.
	lacksState := !j.started()
	copied, err := j.transfer(ctx, j.state, lacksState)
	if !copied || !lacksState {
		return err
	}

	// This rank now has the source's state, so take its step too, even if the transfer has returned an error.
	// After the recovery, this rank may be the source for others.
	j.enter(source)
	return err
}

// enter makes this rank one of those that have the job's state, at the step of source.
func (j *Job) enter(source status) {
	if j.Joining() {
		j.history.admissions++ // the others learn it in the next exchange
		j.joinedAt = j.history.admissions
	}
	j.step = int(source.step)
	j.startedAt = j.step
	j.origin = replicated
}

// checkIsDue reports whether this Next has to compare the ranks' states. It does if the step is a multiple of
// CheckEvery, or has passed a multiple since the latest Next. With several reducers, the step can advance by
// more than one between two calls of Next.
func (j *Job) checkIsDue() bool {
	n := j.cfg.CheckEvery
	if j.origin != replicated || n <= 0 {
		return false
	}
	if j.regrouping() { // the ranks may have abandoned a step at different points, so their states can differ
		return false
	}
	return j.step%n == 0 || j.step/n > j.startedAt/n
}

// mustCompare reports whether the ranks have yet to compare their states, before a planned change discards a copy. A rank
// that leaves takes its copy with it, and a sharded job keeps only that of the rank that writes its checkpoint. If the
// remaining copy were wrong, no later comparison could show it.
//
// A sharded job compares even if CheckEvery is negative, as it does before any other checkpoint.
func (j *Job) mustCompare() bool {
	isEnabled := j.cfg.CheckEvery > 0 || j.history.sharded
	isUnchecked := func(s status) bool { return s.origin == replicated && !s.checked }
	return isEnabled && !j.regrouping() && j.anyRank(isUnchecked)
}

// prepareComparison makes the next round of startStep compare the states.
func (j *Job) prepareComparison(start *stepStart) (err error) {
	if j.started() && !start.sums.valid {
		start.sums, err = j.checksum(j.state)
	}
	return err
}

// letLeave returns ErrLeft on the ranks that want to leave, and continues without them on the others.
//
// A sharded job first writes a checkpoint. If that fails, all ranks stop, and none leaves. The program then still has
// all parts, and can try to save them in another way.
func (j *Job) letLeave(ctx context.Context) (stop, err error) {
	if !j.history.sharded {
		// The rank that leaves may be writing a checkpoint. The result remains for the call that returns it.
		if _, err := j.settleBackground(ctx); err != nil {
			return nil, err
		}
	} else {
		writeErr, err := j.saveBeforeChange(ctx)
		if err != nil {
			return nil, err
		}
		if writeErr != nil {
			return fmt.Errorf("%w, because a rank is leaving and its parts cannot be saved: %s", ErrStopped, writeErr.Error()), nil
		}
	}

	if j.own[0].leave {
		return nil, ErrLeft
	}
	return nil, j.continueAfterLeave(ctx)
}

// continueAfterLeave forms a group of the ranks that stay. That is impossible if the store is gone, as when it
// was embedded in the rank that has left. The remaining ranks still have equal state then, so
// continueAfterLeave renumbers them and reports a stop, which lets the most senior one save a checkpoint.
func (j *Job) continueAfterLeave(ctx context.Context) error {
	j.history.leaveSeenIn = j.commits + 1

	leads := j.rank == j.seniorAmong(func(rank int) bool { return !j.statuses[rank].leave })

	// A successful recovery overwrites this numbering with that of the new group.
	j.rank, j.size = 0, 0
	for rank, s := range j.statuses {
		if rank == j.group.Rank() {
			j.rank = j.size
		}
		if !s.leave {
			j.size++
		}
	}

	// If recover fails, it also stores its error in j.err. Otherwise j.err stays nil.
	err := j.recover(ctx, errDeparture)
	stateIsValid := !j.history.sharded || j.partsSaved
	switch {
	case !errors.Is(err, allreduce.ErrStoreLost):
	case !stateIsValid:
		j.err = fmt.Errorf("%w; %s", err, j.describeChange())
	default:
		j.err = fmt.Errorf("%w: %w", ErrStopped, err)
		j.isolated = true
		j.leader = leads
	}
	return j.err
}
