package ddp

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/progress"
)

// Next starts a step. Call it before selecting the step's samples, and after the previous update.
//
// The first call copies the state and the step from the most advanced rank, or from rank 0 among
// equals. If the names, shapes or types of the tensors differ, it returns [allreduce.ErrMismatch] with
// the first difference, unless state is a [Restorer]. Later calls admit joining ranks in the same way,
// except that a difference fails only the joining rank. The job retains state for [Job.Close].
//
// Next returns [ErrStopped] or [ErrLeft] on request. Every Config.CheckEvery steps it compares
// checksums of the state, and returns [ErrDiverged] with the rank and the tensor if they differ.
func (j *Job) Next(ctx context.Context, state State) error {
	if err := j.usable(); err != nil {
		return err
	}
	if state == nil {
		return invalidf("Next: state is nil")
	}

	j.state = state
	own := status{call: callNext, samplers: j.takeSamplers()}
	var sums stateChecksum // the state does not change between attempts

	stopped := false
	err := j.transact(ctx, func() (err error) {
		stopped, err = j.startStep(ctx, own, &sums)
		if !stopped {
			return err
		}

		// Adopt the request, so that a repeated attempt also stops if the rank that made it has failed.
		j.Stop()

		// Only a stop needs the barrier: a rank that missed the exchange assumes that training continues.
		return j.barrier(j.group, ctx)
	})
	j.startedAt = j.step
	if err == nil && stopped {
		err = fmt.Errorf("ddp: step %d: %w", j.step, ErrStopped)
	}

	if err == nil {
		j.reportState(progress.Running)
	} else if errors.Is(err, ErrStopped) {
		j.reportState(progress.Stopped)
	}
	return err
}

// startStep exchanges statuses until the ranks have stopped changing and all have the state.
func (j *Job) startStep(ctx context.Context, own status, sums *stateChecksum) (stopped bool, err error) {
	for {
		j.divideSamples()
		if err := j.beginStep(ctx, own, sums); err != nil {
			return false, err
		}

		someLackState := j.anyRank(func(s status) bool { return s.origin != replicated })
		someStop := j.anyRank(func(s status) bool { return s.stop })
		someLeave := j.anyRank(func(s status) bool { return s.leave })
		someStay := j.anyRank(func(s status) bool { return !s.leave })
		someRefuse := j.anyRank(func(s status) bool { return s.refusesJoins })

		// All ranks see the same statuses, so they take matching branches.
		switch {
		case someLackState:
			err = j.replicate(ctx)
		case someStop || !someStay:
			return true, nil
		case j.own[0].leave:
			return false, ErrLeft
		case someLeave:
			err = j.continueAfterLeave(ctx)
		case someRefuse:
			return false, nil
		default:
			previous := j.group
			err = j.admit(ctx)
			if j.group == previous {
				return false, err // nobody joined, so the step can start unless Grow failed
			}
		}
		if err != nil {
			return false, err
		}
	}
}

// beginStep exchanges statuses with the pending requests, and checks the state if that is due.
func (j *Job) beginStep(ctx context.Context, own status, sums *stateChecksum) (err error) {
	if !sums.valid && j.checkIsDue() {
		if *sums, err = j.checksum(j.state); err != nil {
			return err
		}
	}

	own.checked, own.checksum = sums.valid, sums.total
	own.stop = j.stop.pending()
	own.leave = j.leave.pending()
	own.save = j.save.pending()
	own.refusesJoins = j.refusesJoins
	if err := j.begin(ctx, own); err != nil {
		return err
	}

	if j.anyRank(func(s status) bool { return s.save }) {
		j.history.saveRequestedIn = j.commits + 1
	}
	return j.compareStates(ctx, sums.tensors)
}

// replicate copies the state of the most senior rank to the ranks that do not have the job's state yet.
func (j *Job) replicate(ctx context.Context) error {
	source := j.statuses[j.senior()]
	if source.origin == late {
		return errors.New("all ranks that had the training state are gone; restart the job from a checkpoint")
	}

	// The other ranks take part only for the sake of those that lack the state.
	lacksState := !j.Started()
	copied, err := j.transfer(ctx, j.state, lacksState)
	if !copied || !lacksState {
		return err
	}

	// Even after an error, the step must match the state: this rank may be the next source.
	if j.Joining() {
		j.history.admissions++ // the others learn it in the next exchange
		j.joinedAt = j.history.admissions
	}
	j.step = int(source.step)
	j.startedAt = j.step
	j.origin = replicated
	return err
}

// checkIsDue reports whether the step is a multiple of CheckEvery, or has passed one since the latest
// Next, as it can with several reducers.
func (j *Job) checkIsDue() bool {
	n := j.cfg.CheckEvery
	if j.origin != replicated || n <= 0 {
		return false
	}
	return j.step%n == 0 || j.step/n > j.startedAt/n
}

// continueAfterLeave forms a group of the ranks that stay. If that is impossible, they still have equal
// state, so it renumbers them and reports a stop, which lets the first one save a checkpoint.
func (j *Job) continueAfterLeave(ctx context.Context) error {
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
	if errors.Is(err, allreduce.ErrStoreLost) || errors.Is(err, allreduce.ErrTooFewRanks) {
		j.err = fmt.Errorf("%w: %w", ErrStopped, err)
		j.isolated = true
	}
	return j.err
}

// admit switches to a group that includes the processes waiting in Join, if there are any.
func (j *Job) admit(ctx context.Context) error {
	g, err := j.group.Grow(ctx)
	nobodyWaits := g == j.group
	storeLost := errors.Is(err, allreduce.ErrStoreLost) // training does not need the store
	if nobodyWaits || storeLost {
		return nil
	}
	if err != nil {
		return err
	}

	if j.rank == 0 { // rank 0 of g may be a joining one
		j.Logger().Info("admitted joining ranks", "step", j.step, "ranks", g.Size())
	}
	return j.switchTo(ctx, g)
}
