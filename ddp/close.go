package ddp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/signal"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/membership"
)

// closeTimeout limits the wait in Close. It is longer than the default time to detect a failed rank, so that
// Close can take part in a recovery. It is shorter than the default time after which a wait logs a straggler
// warning.
const closeTimeout = 25 * time.Second

// Close leaves the job. It first waits up to 25 seconds for the other ranks to reach their next call. If a rank
// fails at the end of the last step, this rank may be the only one that knows that the step took effect, and
// the others need to learn that from it. Closing a job again has no effect.
//
// Ranks that close together at the same step compare the state of their latest [Job.Next], and return
// [ErrDiverged] if it differs. They skip this if Config.CheckEvery is negative or State.Tensors fails.
//
// If the checkpoint of a [Job.StartCheckpoint] is not known to be durable, Close waits for its write and for the other
// ranks without that limit. It returns the error of the write, unless another call has done so. A rank that closes
// while the others continue, or that has left the job, gets only the failures that it knows of.
//
// Close returns [ErrRanksChanged] again if the program has not called [Job.Resume] since it got that error.
func (j *Job) Close() error {
	defer signal.Stop(j.stop.signals)
	defer signal.Stop(j.leave.signals)

	wasMember := j.err == nil
	err := j.close()
	writeErr := j.takeBackgroundError(wasMember)
	j.snapshot.free()
	return joinErrors(err, writeErr)
}

// close is Close except for the result of a write in the background.
func (j *Job) close() error {
	defer j.stopHeartbeats()
	j.scheduler.close()

	var sums stateChecksum
	if j.usable() == nil && j.started() && j.cfg.CheckEvery > 0 {
		sums, _ = j.checksum(j.state) // the program may have freed its tensors
	}
	j.state = nil

	// With a limit, the ranks that come first could leave without learning how the write has ended, or without telling
	// the others. The status of the exchange reports a publication, so this rank's part must have ended before it.
	j.background.join()
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if j.awaitsPublication() {
		ctx = context.Background()
	}

	wasLeader := j.leader
	divergence := j.finalExchange(ctx, sums)
	if j.leader && !wasLeader {
		j.logger().Warn("the leader has failed after the job's last call, so results that it wrote alone may be missing; " +
			"write them in Job.Save")
	}

	j.isolated = false // Save must not write after Close
	if j.err != nil {  // fail or an earlier Close has closed the group
		return nil
	}
	ctx, cancel = context.WithTimeout(j.departureContext(context.Background()), closeTimeout)
	defer cancel()
	j.err = fmt.Errorf("ddp: %w", allreduce.ErrClosed)

	if j.whole == nil { // a spare that has not joined
		return nil
	}

	// This rank's results are complete, so a failure of another rank from now on is not reported as an error.
	j.closeSubgroup()
	err := j.whole.CloseContext(ctx)
	if divergence != nil {
		return fmt.Errorf("ddp: step %d: %w", j.step, divergence)
	}
	if j.mustResume {
		return fmt.Errorf("ddp: training is incomplete, because the program has not called Resume after this error: %w", ErrRanksChanged)
	}
	if recoverable(err) {
		return nil
	}
	return err
}

// departureContext returns the context with which this rank closes the whole group.
//
// Workers that wait to join would exit with status 0 if the job counted as finished. After a stop or a failure, they
// continue it instead. Ranks with numbers need no such care, because their launcher sees the status of the members.
func (j *Job) departureContext(ctx context.Context) context.Context {
	hasWorkLeft := j.stopped || j.mustResume || j.err != nil
	if j.isWorker && hasWorkLeft {
		return membership.Unfinished(ctx)
	}
	return ctx
}

// finalExchange takes part in one more exchange of statuses, which tells the other ranks that this one is
// closing. If a rank fails meanwhile, it recovers and repeats the exchange. It returns an error only if the
// final states differ.
func (j *Job) finalExchange(ctx context.Context, sums stateChecksum) (divergence error) {
	// A failed recovery ends the loop by setting j.err. A joining rank has nothing that the others could need.
	for j.usable() == nil && !j.Joining() {
		err := j.gather(ctx, status{call: callClose, leave: j.leave.pending(), checked: sums.valid, checksum: sums.total})
		if err == nil {
			divergence = cmp.Or(divergence, j.compareFinalStates(ctx, sums.tensors))
			err = j.settleFinalWrite(ctx)
		}
		if err == nil {
			err = j.dismissJoiners(ctx)
		}
		if err == nil {
			break
		}
		_ = j.recover(ctx, err) // this rank's results are complete in any case
	}
	return divergence
}

// settleFinalWrite leaves the result of a write in the background for takeBackgroundError, if all ranks are closing.
// Otherwise the ranks that continue find out whether the checkpoint appears.
func (j *Job) settleFinalWrite(ctx context.Context) error {
	if !j.allRanks(func(s status) bool { return s.call == callClose }) {
		j.forgetUnfailedWrite()
		return nil
	}

	writeErr, err := j.settleBackground(ctx)
	if writeErr != nil {
		j.background = endedWrite(writeErr)
	}
	return err
}

// dismissJoiners tells the ranks that are waiting for the state that the job has finished, if the latest
// exchange shows that it has.
func (j *Job) dismissJoiners(ctx context.Context) error {
	someContinue := j.anyRank(func(s status) bool { return s.call != callClose })
	if someContinue || !j.inSubgroup() {
		return nil
	}
	return j.convene(ctx, finished)
}

// compareFinalStates compares this rank's checksum with those of the ranks that close at the same step.
func (j *Job) compareFinalStates(ctx context.Context, tensors []Tensor) error {
	own := j.own[0]
	closesToo := func(s status) bool { return s.call == callClose && s.checked && s.step == own.step }
	differs := func(s status) bool { return closesToo(s) && s.checksum != own.checksum }
	if !own.checked || !j.anyRank(differs) {
		return nil
	}

	// Finding the tensor takes collectives, for which all ranks must be here.
	if j.allRanks(closesToo) {
		err := j.describeDivergence(ctx, tensors)
		switch {
		case errors.Is(err, errDeparture):
			if j.rank == j.senior() {
				j.logger().Warn("a rank that joined later ended with other tensors", "step", j.step, "cause", err)
			}
			return nil
		case errors.Is(err, ErrDiverged) || errors.Is(err, allreduce.ErrMismatch):
			return err
		}
	}

	for rank, s := range j.statuses {
		if differs(s) {
			return fmt.Errorf("%w: the final states of ranks %d and %d differ; %s",
				ErrDiverged, j.launchRank, j.launchRankOf(rank), divergenceAdvice)
		}
	}
	return nil
}
