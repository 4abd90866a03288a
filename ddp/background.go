package ddp

// StartCheckpoint prepares a write in a transaction, and each rank then runs its part of the write on a goroutine.
// These goroutines never communicate, so they need no place in the order of the job's calls, and no recovery.
//
// For example, three ranks start the checkpoint of step 50. Rank 1 is the last to finish its file, in step 53, and
// publishes the checkpoint. The next exchange of statuses, which every call of the job has anyway, tells the others
// that it is durable. If the disk of rank 1 had been full, the ranks would learn that when they settle the write:
// in WaitCheckpoint, before the next checkpoint, or in Close.

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
)

// StartCheckpoint is like [Job.Checkpoint], but returns once it has copied the state in memory. The write continues
// in the background while the program trains. The rules for the time of the call are those of Checkpoint, so the
// state may change again after the following [Job.Next].
//
// A nil error does not mean that the checkpoint is durable. [Job.DurableStep] tells when it is, and
// [Job.WaitCheckpoint] waits for that. If the write fails, a rank logs a warning, and all ranks get the error from
// their next call of WaitCheckpoint, StartCheckpoint, Checkpoint or [Job.Close]. The job remains usable, and the
// two methods that write a checkpoint do so despite the earlier failure.
//
// A job writes one checkpoint at a time, so StartCheckpoint first waits for the previous one. Each rank keeps one copy
// of its parts of sharded tensors, and the leader also one of all other tensors. The copies are in host memory outside
// the Go heap. They serve all later calls, and are freed by Close and by [ErrRanksChanged].
//
// If a rank fails before it has written its share, the checkpoint never appears, and the earlier ones remain.
// WaitCheckpoint and Close report that as an error, unless the job has since begun another checkpoint or has returned
// ErrRanksChanged. Write the last checkpoint of a job with Checkpoint, which starts over after such a failure.
//
// StartCheckpoint waits for the write, as Checkpoint does, after [ErrStopped], and if the state has parts but the ranks
// do not share the directory. A rank that cannot allocate the copy logs a warning, and waits for its own part of the write.
func (j *Job) StartCheckpoint(ctx context.Context, state State) error {
	c := &checkpointCall{job: j, state: state, inBackground: !j.stopped && !j.isolated}
	return c.run(ctx, "StartCheckpoint")
}

// WaitCheckpoint waits until the checkpoint of the latest [Job.StartCheckpoint] is on stable storage, or returns the
// error of its write. That error leaves the job usable, and is returned only once. WaitCheckpoint returns nil if
// there is no such write. All ranks must call it.
func (j *Job) WaitCheckpoint(ctx context.Context) error {
	switch {
	case j.early != nil: // the other ranks are already past this call
		return nil
	case j.isolated:
		return j.takeBackgroundError(true)
	}

	var writeErr error
	err := j.do(ctx, status{call: callWaitCheckpoint}, func(*allreduce.Group) (err error) {
		writeErr, err = j.settleBackground(ctx)
		return err
	})
	if err != nil {
		return err
	}

	j.background = nil
	return writeErr
}

// DurableStep returns the step of the latest checkpoint that this job has written and that this rank knows to be on
// stable storage, or -1 if there is none. A checkpoint that [Job.Resume] has loaded does not count. DurableStep neither
// blocks nor communicates. The ranks learn of the end of a write in their calls of the job, such as [Job.Next], so the
// result changes only there.
//
// After a failure, some ranks may learn of it one call later than others, so do not let the result decide whether to make a
// collective call. The result does not go back if Next rejects the checkpoint, which ends the job; see [Job.Checkpoint].
func (j *Job) DurableStep() int { return int(j.history.durableSteps) - 1 }

// noteDurable records that the checkpoint of the given transaction and step is durable.
func (h *history) noteDurable(transaction int64, step int) {
	h.merge(history{durableIn: transaction, durableSteps: int64(step) + 1})
}

// errWriterLost means that the only rank that was writing a checkpoint has gone.
var errWriterLost = errors.New("its writer has failed or left; write the last checkpoint with Checkpoint, which recovers from that")

// A backgroundWrite is what one rank knows of the latest call of StartCheckpoint. The job keeps it until a call has
// returned its result.
type backgroundWrite struct {
	transaction int64
	step        int
	write       *checkpointWrite // nil if this rank has no part in it

	done chan struct{}
	err  error // belongs to the goroutine until done is closed
}

// endedWrite returns the record of a write in which this rank has no part. It has neither a transaction nor a step.
func endedWrite(err error) *backgroundWrite {
	b := &backgroundWrite{step: -1, done: make(chan struct{}), err: err}
	close(b.done)
	return b
}

// startBackground follows the transaction of StartCheckpoint on all ranks. w is this rank's part, or nil.
func (j *Job) startBackground(w *checkpointWrite) {
	b := &backgroundWrite{transaction: j.commits, step: j.step, write: w, done: make(chan struct{})}
	j.background = b
	if w == nil {
		close(b.done)
		return
	}

	launchRank := j.launchRank
	go func() {
		defer close(b.done)
		if err := w.run(); err != nil {
			b.err = saveError(b.step, launchRank, err)
			w.logger.Warn("cannot write a checkpoint in the background", "cause", b.err)
		}
	}()
}

// wait returns nil when the goroutine of b has ended, or if b is nil. It returns an error only if ctx is done.
func (b *backgroundWrite) wait(ctx context.Context) error {
	if b == nil {
		return nil
	}

	select {
	case <-b.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// join is wait without a limit.
func (b *backgroundWrite) join() {
	if b != nil {
		<-b.done
	}
}

// noticePublication updates the history if this rank has published the checkpoint in the background.
func (j *Job) noticePublication() {
	if b := j.background; b != nil && b.write.isPublished() {
		j.history.noteDurable(b.transaction, b.step)
	}
}

// settleBackground waits for the write in the background on all ranks, if there is one. All ranks must call it, just
// after an exchange of statuses. Its results are those of a writeAttempt. It may be called again for the same write, so
// that a rank that has joined in the meantime gets the same result as the others.
func (j *Job) settleBackground(ctx context.Context) (writeErr, err error) {
	if !j.anyRank(func(s status) bool { return s.writing }) {
		return nil, nil
	}
	if err := j.background.wait(ctx); err != nil {
		return nil, err
	}

	b := j.background
	if b == nil {
		b = endedWrite(nil) // this rank has joined since
	}
	isKnown := b.transaction > 0 && j.history.durableIn >= b.transaction

	published, writeErr, err := j.concludeWrite(ctx, b.write, b.err, isKnown)
	switch {
	case err != nil:
		return nil, err
	case writeErr != nil:
		b.err = writeErr // see takeBackgroundError
		return writeErr, nil
	case !published:
		return j.describeUnpublished(b.step), nil
	}

	j.history.noteDurable(b.transaction, b.step)
	return nil, nil
}

// describeUnpublished returns the error for a checkpoint that has not appeared although no write has failed. step is
// negative if this rank does not know it.
func (j *Job) describeUnpublished(step int) error {
	cause := errWriterLost
	if j.history.sharded {
		cause = errPartsMissing
	}
	if step < 0 {
		return fmt.Errorf("ddp: the checkpoint that the job began before this rank joined is incomplete: %w", cause)
	}
	return fmt.Errorf("ddp: the checkpoint of step %d is incomplete: %w", step, cause)
}

// awaitsPublication reports whether there is a write in the background that the history does not show as durable.
func (j *Job) awaitsPublication() bool {
	return j.background != nil && j.history.durableIn < j.background.transaction
}

// takeBackgroundError is settleBackground for a rank that cannot ask the others. It waits for this rank's part of the
// write, and returns the failure that this rank knows of. If needsProof is set, it also returns an error unless this
// rank knows that the checkpoint is durable.
func (j *Job) takeBackgroundError(needsProof bool) error {
	b := j.background
	if b == nil {
		return nil
	}

	b.join()
	j.noticePublication()
	isInDoubt := needsProof && j.awaitsPublication()
	j.background = nil

	if b.err == nil && isInDoubt {
		return fmt.Errorf("ddp: the checkpoint of step %d may be incomplete, because this rank has lost contact with its "+
			"writers; look for it in %s", b.step, j.checkpoints.dir)
	}
	return b.err
}

// forgetUnfailedWrite drops the record of the write in the background, unless it has a failure that a call must still
// return. Its goroutine must have ended.
func (j *Job) forgetUnfailedWrite() {
	if j.background != nil && j.background.err == nil {
		j.background = nil
	}
}
