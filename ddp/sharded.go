package ddp

// In a job with sharded tensors, all ranks take part in writing and reading a checkpoint, through a partStream. Only
// one rank writes the file or reads the sharded tensors from it.

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
)

// writeSharded is the writeAttempt of Checkpoint.
func (j *Job) writeSharded(ctx context.Context, state State) (writeErr, err error) {
	return j.writeParts(ctx, state, j.senior())
}

// writeParts makes the given rank write a checkpoint with the parts of all ranks. Its results are those of a
// writeAttempt.
func (j *Job) writeParts(ctx context.Context, state State, writer int) (writeErr, err error) {
	parts, failure, err := j.newPartStream(ctx, state, writer)
	if err != nil {
		return nil, err
	}
	if failure != nil {
		return fmt.Errorf("ddp: step %d: %w", j.step, failure), nil
	}
	defer parts.close()

	stale, err := j.rejectStaleParts(ctx, state, parts)
	if err != nil {
		return nil, err
	}
	if parts.isRoot() {
		writeErr = j.write(func() error {
			if stale != nil {
				return stale
			}
			return j.writeCheckpoint(Tensors(parts.tensors), parts)
		})
	}
	if err := parts.finishGathering(); err != nil {
		return nil, err
	}
	return shareFailure(ctx, j.group, writeErr)
}

// resumeSharded implements Resume for a state with parts, on a rank that is not joining.
func (j *Job) resumeSharded(ctx context.Context, state State) error {
	// As in a job without parts, a rank that has joined later gets its state from the others. Whatever is in its
	// directory must not end the job.
	var file *checkpointFile
	var failure error
	if !j.isJunior(j.rank, j.senior()) {
		file, failure = j.loadLatest(state)
	}
	defer file.close()

	isSource := false
	err := j.do(ctx, status{call: callResumeParts}, func(*allreduce.Group) error {
		isSource = j.senior() == j.rank
		shared, err := j.loadParts(ctx, state, file, failure)
		failure = cmp.Or(failure, shared)
		return err
	})

	// A rank that has learned of the failure may already have left, which the others must not take for a crash.
	if failure != nil && (err == nil || errors.Is(err, ErrRanksChanged)) {
		return j.fail(failure)
	}
	if err != nil {
		return err
	}

	// This needs a transaction of its own, because it changes the steps. If the attempt with loadParts were repeated
	// afterward, it could choose a rank that has an older file.
	err = j.do(ctx, status{call: callResumeParts}, func(*allreduce.Group) error { return j.adoptMostAdvanced(ctx, state) })
	if err == nil && isSource {
		j.logResumption(file)
	}
	return err
}

// loadParts fills the parts of state from the checkpoint of the most senior rank. file is this rank's checkpoint, or
// nil if it has none, and own is its failure to load that checkpoint. The results are those of shareFailure.
func (j *Job) loadParts(ctx context.Context, state State, file *checkpointFile, own error) (failure, err error) {
	parts, failure, err := j.newPartStream(ctx, state, j.senior())
	if failure != nil || err != nil {
		return failure, err
	}
	defer parts.close()

	if failure, err = shareFailure(ctx, j.group, own); failure != nil || err != nil {
		return failure, err
	}

	found := []bool{file != nil}
	if err := allreduce.Broadcast(ctx, j.group, found, parts.root); err != nil {
		return nil, err
	}
	if !found[0] {
		return j.requireInitialState(), nil
	}

	j.history.advanced = true
	if parts.isRoot() {
		failure = j.describeLoad(file.Name(), readParts(file, file.size, parts))
	}
	if err := parts.finishScattering(); err != nil {
		return nil, err
	}
	return shareFailure(ctx, j.group, failure)
}

// requireInitialState returns an error if the job has taken or loaded a step. It cannot then start again without a
// checkpoint, because it does not know whether the program has set all of its tensors to their initial values.
func (j *Job) requireInitialState() error {
	if !j.history.advanced {
		return nil
	}
	return fmt.Errorf("parts of the sharded state are lost, and %s has no checkpoint to return to; start the job again; "+
		"to survive such a failure, call Checkpoint before the first step, in a directory that all ranks share", j.checkpoints.dir)
}
