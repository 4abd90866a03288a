package ddp

// A job with sharded tensors cannot simply go on with other ranks: a lost rank takes its parts with it, and a new
// rank has none. The job regroups instead. Its ranks abandon their calls, settle who takes part from now on, and
// return ErrRanksChanged. Each of them is then as it was after Join, and its program calls Resume again.
//
// To settle the ranks, they run the transaction of Next, which admits joining ranks and waits until there are
// MinSize ranks. The program therefore does not have to divide its tensors among fewer ranks than they fit on.
//
// For example, rank 2 of three dies in transaction 8, a call of Do. Ranks 0 and 1 recover, and set
// history.changedIn to 8. Instead of repeating the call, they make transaction 8 one of Next. A replacement that
// arrives during that transaction takes part in it from its Resume, and all three return ErrRanksChanged.
//
// If rank 0 had committed transaction 8, rank 1 would also return nil from that call, which may be the last one of the
// program. Both would regroup in transaction 9.
//
// If a rank joins or leaves on request, all parts still exist. The job then first compares the ranks' states and
// writes a checkpoint, so that it repeats no step.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
)

// markChange records that the ranks with the state have changed during the current transaction.
func (j *Job) markChange() { j.history.changedIn = max(j.history.changedIn, j.commits+1) }

// regrouping reports whether the parts are invalid, and the ranks have yet to settle who gets the new ones.
func (j *Job) regrouping() bool { return j.history.sharded && j.history.changedIn > j.commits }

// noteLosses records the ranks with the state that g, the successor of the whole group, lacks.
//
// It runs before the ranks convene, so that their greetings carry the change. A rank that has committed one more
// transaction than the others thus makes them all regroup in the transaction after that one.
func (j *Job) noteLosses(g *allreduce.Group) {
	if j.started() && !j.history.sharded { // a job that has started without parts never regroups
		return
	}

	remains := map[string]bool{}
	for _, m := range g.Members() {
		remains[m.ID] = true
	}

	for _, m := range j.whole.Members() {
		if !remains[m.ID] && !slices.Contains(j.joiners.ranks, m.Rank) {
			j.markChange()
			j.departed = append(j.departed, m.LaunchRank)
		}
	}
}

// regroup settles the ranks, unless the latest transaction has done so, and prepares the job for another Resume. It
// returns ErrRanksChanged if that succeeds.
func (j *Job) regroup(ctx context.Context) error {
	// startOver frees the snapshot. Waiting before the ranks settle also lets Resume find a checkpoint that this rank
	// completes, if the failed rank had finished its file.
	if err := j.background.wait(ctx); err != nil {
		return j.fail(err)
	}
	if err := j.settleRanks(ctx); err != nil {
		return err
	}

	// Only a request to stop or to leave ends the transaction with too few ranks.
	if j.size < j.minSize {
		return j.fail(fmt.Errorf("%w: %w: %d remain, but MinSize (RINGO_MIN_SIZE) is %d; %s",
			ErrStopped, allreduce.ErrTooFewRanks, j.size, j.minSize, j.describeChange()))
	}

	changed := fmt.Errorf("ddp: step %d: %w: %s; divide the tensors among the current ranks, and call Resume",
		j.step, ErrRanksChanged, j.describeChange())
	j.startOver()
	return changed
}

// describeChange says why the job regroups, and what that means for its state.
func (j *Job) describeChange() string {
	departed := ranklist.Phrase(slices.Compact(slices.Sorted(slices.Values(j.departed))))
	switch {
	case j.partsSaved:
		return "a rank has joined or left, and the latest checkpoint is from this step"
	case len(j.departed) > 0:
		return "the job has lost the parts of " + departed + ", so it must return to its latest checkpoint"
	}
	return "the job must return to its latest checkpoint" // this rank has joined after the loss
}

// settleRanks runs the transaction of Next until one has ended without a later change of the ranks.
func (j *Job) settleRanks(ctx context.Context) error {
	// The ranks have abandoned their steps at different points, so they may have used different samplers. Discard the
	// record of those samplers, or Next would report a mismatch.
	j.takeSamplers()

	for {
		if err := j.completeEntry(ctx); err != nil || !j.regrouping() {
			return err
		}

		// A request to stop remains pending for the Next that follows Resume. The program has no state to save until then.
		if _, err := j.agreeOnStep(ctx); err != nil {
			return err
		}
	}
}

// startOver forgets the state and the step. The ranks keep their seniority.
func (j *Job) startOver() {
	j.origin = initial
	j.mustResume = true
	j.departed = nil
	j.partsSaved = false
	j.state = nil
	j.views = nil
	j.checkpoints = checkpoints{}
	j.forgetUnfailedWrite() // Resume finds that checkpoint if it is complete
	j.snapshot.free()

	j.step = 0
	j.startedAt = 0
	j.usedShards = 0
	j.divideSamples()
}

// requireResume returns an error if the program has ignored ErrRanksChanged, and is about to use its invalid state.
func (j *Job) requireResume(method string) error {
	if j.mustResume {
		return invalidf("%s: the ranks have changed, so the sharded state is invalid; call Resume after ErrRanksChanged", method)
	}
	return nil
}

// saveBeforeChange writes a checkpoint in Next, before a rank joins or leaves, unless the parts are already invalid.
// Its results are those of a writeAttempt.
func (j *Job) saveBeforeChange(ctx context.Context) (writeErr, err error) {
	if j.regrouping() {
		return nil, nil
	}

	// The ranks may have directories of their own, so the file must not leave with its writer.
	writer := j.seniorAmong(func(rank int) bool { return !j.statuses[rank].leave && j.statuses[rank].origin != late })
	if writer < 0 {
		writer = j.senior()
	}

	// The result of a write in the background remains for the call that returns it.
	if _, err := j.settleBackground(ctx); err != nil {
		return nil, j.markAdmission(err)
	}

	c := &checkpointCall{job: j, state: j.state}
	writeErr, err = c.writeParts(ctx, writer)
	if err != nil {
		return nil, j.markAdmission(err)
	}
	if errors.Is(writeErr, ErrSuperseded) {
		return nil, writeErr
	}

	j.partsSaved = writeErr == nil
	if j.partsSaved {
		j.history.noteDurable(j.commits+1, int(j.statuses[writer].step))
	}
	return writeErr, nil
}

// admitToRegroup takes the place of replicate in a job that regroups or is about to. It copies nothing, because all ranks
// will call Resume. If the job cannot write the checkpoint that this requires, only the joining ranks fail.
func (j *Job) admitToRegroup(ctx context.Context) error {
	writeErr, err := j.saveBeforeChange(ctx)
	if err != nil {
		return err
	}

	if writeErr != nil {
		var refusal error
		if j.Joining() {
			refusal = fmt.Errorf("%w: rank %d cannot join, because a job with sharded state must first write a checkpoint: %s",
				allreduce.ErrMismatch, j.launchRank, writeErr.Error())
		}
		return j.shareDifferences(ctx, refusal)
	}

	j.markChange()
	j.enter(j.statuses[j.senior()])
	return nil
}
