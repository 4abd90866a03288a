package ddp

import (
	"context"
	"errors"
	"fmt"
)

// checkpoints is what a job knows about its checkpoints.
type checkpoints struct {
	dir checkpointDir // "" until Resume

	latest *savedState // of the latest call of Checkpoint, until the job has verified it
}

// Checkpoint writes state and [Job.Step] to the directory of [Job.Resume], and waits for the write. To go on
// training meanwhile, use [Job.StartCheckpoint]. To read a checkpoint without a job, use [OpenCheckpoint].
//
// Checkpoint is a call of [Job.Save], so all ranks must make it, and an error of the write leaves the job usable.
// One rank, the writer, writes the whole tensors, so all ranks that resume get its Local tensors. Each rank writes
// its own parts of sharded tensors. If the ranks do not share the directory, the parts instead travel to the
// writer in small pieces.
//
// A program that resumes from the checkpoint continues with [Job.Next], as a joining rank does. So call
// Checkpoint when the state is ready for the next step: after the step's update and after advancing any
// counters in the state, after the last step, or after [ErrStopped].
//
// If the program changes the state between Checkpoint and the following Next, without taking a step or calling
// Checkpoint again, Next returns [allreduce.ErrInvalid] with the rank and the tensor. A job that resumed from that
// checkpoint would lack the change. All ranks then leave the job, and add ".rejected" to the name of the checkpoint,
// so that a restart returns to the one before it and fails again.
//
// Checkpoint itself returns ErrInvalid on all ranks, and leaves no file, if state refers to arrays that have moved;
// see [Tensors].
//
// A nil error means that the checkpoint is on stable storage. It appears atomically: as the file
// checkpoint-FENCE-STEP.zip, or as the directory checkpoint-FENCE-STEP.sharded if several ranks have written it.
// The latest checkpoint is the one with the highest [allreduce.Group.Fence], and then the highest step.
//
// Checkpoint keeps the new checkpoint and the one before it. It deletes older ones, so the directory needs room
// for three. Before it writes, it deletes what killed writers have left behind.
//
// If a job that started later has written to the directory, its checkpoints have a higher fencing number, so
// Resume would never choose a checkpoint of this job. Checkpoint then writes nothing, and all ranks leave the
// job with [ErrSuperseded].
func (j *Job) Checkpoint(ctx context.Context, state State) error {
	c := &checkpointCall{job: j, state: state}
	return c.run(ctx, "Checkpoint")
}

// A checkpointCall holds what the attempts of one call of Checkpoint or StartCheckpoint share.
type checkpointCall struct {
	job          *Job
	state        State
	inBackground bool // the write follows the transaction, and uses a snapshot

	contents *contents
	earlier  error // the failure of the write that StartCheckpoint has begun before this call

	// pending is the write that remains for the background. It is nil on a rank that has no part in that write.
	pending  *checkpointWrite
	finished bool // the latest attempt has left nothing for the background on any rank
}

// run implements the method of Job with the given name.
func (c *checkpointCall) run(ctx context.Context, method string) error {
	j := c.job
	switch {
	case j.checkpoints.dir == "":
		return invalidf("%s: the job has no directory; call Resume first", method)
	case c.state == nil:
		return invalidf("%s: state is nil", method)
	case j.early != nil:
		return nil
	case j.partsSaved && errors.Is(j.err, ErrStopped): // Next has written this checkpoint before a rank left
		return nil
	case j.isolated && !j.history.sharded: // no Next can follow
		return c.runAlone()
	}

	saved := &savedState{first: checkpointID{fence: j.fence(), step: j.step}}
	if latest := j.checkpoints.latest; latest != nil && latest.first.step == j.step {
		saved.first = latest.first
	}

	writeErr, err := j.saveWith(ctx, c.kind(), func() (stateChecksum, error) { return c.capture(ctx) }, c.newAttempt())
	if err != nil {
		return err
	}

	j.background = nil // the attempt has settled it
	if writeErr == nil {
		saved.tensors = c.contents.describe()
		j.checkpoints.latest = saved
		c.complete()
	}
	return c.result(writeErr)
}

// result adds the failure of the earlier write, if any, to that of this call.
func (c *checkpointCall) result(writeErr error) error {
	if writeErr != nil || c.earlier == nil {
		return joinErrors(writeErr, c.earlier)
	}

	progress := "has been written"
	if c.job.background != nil {
		progress = "is being written"
	}
	return fmt.Errorf("%w; that was an earlier checkpoint, and the one of step %d %s", c.earlier, c.job.step, progress)
}

// runAlone is run for a job that can no longer communicate.
func (c *checkpointCall) runAlone() error {
	j := c.job
	c.earlier = j.takeBackgroundError(false) // this checkpoint replaces a lost one
	err := j.saveAlone(func() (err error) {
		if c.contents, err = readContents(c.state); err != nil {
			return err
		}
		return c.writeWhole()
	})
	if err == nil {
		j.history.noteDurable(j.commits, j.step)
	}
	return c.result(err)
}

func (c *checkpointCall) kind() call {
	if c.inBackground {
		return callStartCheckpoint
	}
	return callSave
}

// capture sets c.contents before the transaction, and returns the checksum with which the ranks compare their states.
func (c *checkpointCall) capture(ctx context.Context) (stateChecksum, error) {
	j := c.job
	if err := j.background.wait(ctx); err != nil { // it may still be reading the snapshot
		return stateChecksum{}, err
	}

	tensors, err := j.tensorsOf(c.state)
	if err != nil {
		return stateChecksum{}, err
	}
	if c.inBackground {
		c.contents, err = j.snapshot.take(tensors, j.leader)
	} else {
		c.contents, err = readContents(Tensors(tensors))
	}
	if err != nil || !j.started() { // before the start, the ranks' states may still differ
		return stateChecksum{}, err
	}
	return j.combineChecksums(c.contents.tensors, c.contents.sums), nil
}

// captureWholeTensors prepares a rank that has turned out to be the writer. If capture has not expected that, the
// snapshot has only this rank's parts.
func (c *checkpointCall) captureWholeTensors() error {
	if !c.contents.lacksWholeTensors {
		return nil
	}

	tensors, err := c.state.Tensors()
	if err != nil {
		return err
	}
	complete, err := c.job.snapshot.take(tensors, true)
	if err != nil {
		return err
	}

	c.contents = complete
	return nil
}

// newAttempt returns the writeAttempt of the call.
func (c *checkpointCall) newAttempt() writeAttempt {
	j := c.job
	writeWhole := j.onSenior(c.writeWhole)

	return func(ctx context.Context) (writeErr, err error) {
		if c.earlier, err = j.settleBackground(ctx); err != nil {
			return nil, err
		}
		if errors.Is(c.earlier, errWriterLost) { // no program should have to handle the failure of a rank
			c.warnOfLoss()
			c.earlier = nil
		}

		c.finished = !c.inBackground
		if j.history.sharded {
			return c.writeParts(ctx, j.senior())
		}
		return writeWhole(ctx)
	}
}

func (c *checkpointCall) warnOfLoss() {
	if j := c.job; j.speaksForJob() {
		j.logger().Warn("this checkpoint replaces one whose writer has failed", "step", j.step)
	}
}

// writeWhole runs on the writer of a state without parts.
func (c *checkpointCall) writeWhole() error {
	j := c.job
	if err := c.captureWholeTensors(); err != nil {
		return err
	}
	if err := j.rejectStale(c.state, c.contents.sums); err != nil {
		return err
	}

	w := j.newWrite(j.step, c.contents)
	w.index = c.contents.describe()
	if err := j.prepareDirectory(w.id); err != nil {
		return err
	}

	if c.inBackground {
		c.pending = w
		return nil
	}
	return w.run()
}

// prepareDirectory runs on the writer, before any rank writes the checkpoint with the given ID.
func (j *Job) prepareDirectory(id checkpointID) error {
	dir := j.checkpoints.dir
	if dir == "" {
		return errors.New("the job has no directory; call Resume before the first Next")
	}

	// This comes first, because even claim needs room.
	if err := dir.deleteLeftovers(id); err != nil {
		j.logger().Warn("cannot delete the files of killed writers", "cause", err)
	}

	latest, _, err := dir.latest() // its fencing number is 0 if there is none
	if err != nil {
		return err
	}
	if err := j.claim(string(dir), latest.fence); err != nil {
		return err
	}
	return dir.prepare(id)
}

// complete follows the transaction, unless the write has failed in it.
func (c *checkpointCall) complete() {
	j := c.job
	if c.finished {
		j.history.noteDurable(j.commits, j.step)
		return
	}

	j.startBackground(c.pending)
	if cause := c.contents.notCopied; cause != nil {
		j.logger().Warn("StartCheckpoint waits for the write, because it cannot allocate a copy of the state", "cause", cause)
		j.background.join()
	}
}
