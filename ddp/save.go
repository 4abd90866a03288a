package ddp

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
)

// Save writes results, such as an exported model. To write a state for resuming, use [Job.Checkpoint].
//
// Save checks state as [Job.Check] does, and then calls write on the most senior rank. If that rank
// fails, a survivor calls write, so write should replace its file atomically. All ranks must call Save.
// If it returns nil on any rank, write has returned nil on some rank. An error of write is returned on
// all ranks, and leaves the job usable. The others get its text, and whether it wraps [allreduce.ErrInvalid] or
// [ErrSuperseded]. With ErrSuperseded, all ranks leave the job.
//
// By default, the others wait for write without a limit, and log a straggler warning after
// Config.Group.WarnAfter. If you set an OpTimeout, it must exceed the time that write takes. JoinTimeout must
// exceed that time too if the job is to survive the failure of another rank during a write, because the
// recovery has to wait for the writer.
//
// Save works after [ErrStopped]. There is one special case: if the job stopped because the rank with the
// embedded store has left, the remaining ranks can no longer communicate. The leader then calls write without
// checking the state, and the others get an error that wraps ErrStopped.
//
// Before the first [Job.Next], the most advanced rank writes without a check. A rank that is still
// [Job.Joining] gets [allreduce.ErrInvalid], and stays in the job. A spare first waits as it would in Next, and
// may get [ErrFinished] instead.
func (j *Job) Save(ctx context.Context, state State, write func() error) error {
	if state == nil || write == nil {
		return invalidf("Save: state or write is nil")
	}
	if j.isolated {
		return j.saveAlone(write)
	}
	if j.early != nil && j.err == nil { // Resume has made this rank's Next, and the other ranks are already past their Save
		return nil
	}

	checksum := func() (stateChecksum, error) {
		if !j.started() { // the ranks' states may still differ
			return stateChecksum{}, nil
		}
		return j.checksum(state)
	}
	writeErr, err := j.saveWith(ctx, callSave, checksum, j.onSenior(write))
	return cmp.Or(err, writeErr)
}

// A writeAttempt is the part of a transaction in which the ranks write something. Unless the attempt fails with err,
// writeErr is the result of the write, which all ranks share.
type writeAttempt func(context.Context) (writeErr, err error)

// saveWith implements Save and the methods that write a checkpoint, for a job that can communicate. It calls checksum once,
// before the transaction. writeErr is that of the attempt that has committed, and err means that none has.
func (j *Job) saveWith(ctx context.Context, c call, checksum func() (stateChecksum, error), attempt writeAttempt) (writeErr, err error) {
	if err := j.requireResume("Save"); err != nil {
		return nil, err
	}
	if j.err == nil && j.Joining() { // a rank that has left gets j.err from doChecked
		if err := j.standBy(ctx); err != nil {
			return nil, err
		}
		return nil, invalidf("Save: this rank has joined a running job and has no state yet; call Next first")
	}

	err = j.doChecked(ctx, c, checksum, func(*allreduce.Group) (err error) {
		writeErr, err = attempt(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}

	// Leave the job only after the transaction has committed, which proves that another job is the cause. A writer
	// that this job has evicted also finds checkpoints with a higher fencing number, namely those of its own job.
	// But it fails above, without ErrSuperseded, so that the launcher replaces it.
	if errors.Is(writeErr, ErrSuperseded) {
		j.Abort(writeErr)
		return writeErr, nil
	}

	j.clearSaveRequest()
	if writeErr == nil {
		j.scheduler.setPosition(j.rank, j.step)
		j.scheduler.reportSave()
	}
	return writeErr, nil
}

// onSenior returns a writeAttempt that calls write on the most senior rank.
func (j *Job) onSenior(write func() error) writeAttempt {
	// The attempt is repeated after a rank has failed. The writer stays the most senior rank for as long as
	// it survives, so it writes only once, and then only repeats its result.
	var wrote bool
	var result error

	return func(ctx context.Context) (writeErr, err error) {
		writer := j.senior()
		if j.rank == writer && !wrote {
			result = j.write(write)
			wrote = true
		}

		encoded, err := allreduce.BroadcastBytes(ctx, j.group, encodeError(result), writer)
		if wrote {
			return result, err
		}
		return decodeError(encoded), err
	}
}

// saveAlone implements Save for a job that can no longer communicate.
func (j *Job) saveAlone(write func() error) error {
	j.clearSaveRequest()
	if !j.leader {
		return fmt.Errorf("ddp: Save: the leader writes, but cannot report its result: %w", j.err)
	}
	if err := j.write(write); err != nil {
		return err
	}

	j.scheduler.reportSave()
	return nil
}

// write calls f and adds the step and the rank to its error.
func (j *Job) write(f func() error) error {
	if err := f(); err != nil {
		return saveError(j.step, j.launchRank, err)
	}
	return nil
}

func saveError(step, launchRank int, cause error) error {
	return fmt.Errorf("ddp: step %d: save on rank %d: %w", step, launchRank, cause)
}

// clearSaveRequest also clears requests that were made during Save, since the state has not changed.
func (j *Job) clearSaveRequest() {
	j.save.made.Store(false)

	// beginStep records a request before its transaction commits, so saveRequestedIn can exceed commits.
	j.history.savedIn = max(j.commits, j.history.saveRequestedIn)
}
