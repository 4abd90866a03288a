package ddp

// In a job with sharded tensors, all ranks take part in writing and reading a checkpoint, through a courier. Only
// the most senior rank writes the file or reads the sharded tensors from it.

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// writeSharded is the writeAttempt for a checkpoint of state.
func (j *Job) writeSharded(ctx context.Context, state State) (writeErr, err error) {
	c, failure, err := j.newCourier(ctx, state)
	if err != nil {
		return nil, err
	}
	if failure != nil {
		return fmt.Errorf("ddp: step %d: %w", j.step, failure), nil
	}
	defer c.close()

	if c.isRoot() {
		writeErr = j.write(func() error { return j.writeCheckpoint(Tensors(c.tensors), c) })
	}
	if err := c.finishGathering(); err != nil {
		return nil, err
	}

	if j.checkpoints.written, err = describeContents(j.savedTensors(c.tensors)); err != nil {
		return nil, err
	}
	return shareFailure(ctx, j.group, writeErr)
}

// savedTensors returns those of this rank's tensors that go into a checkpoint.
func (j *Job) savedTensors(tensors []Tensor) []Tensor {
	if j.rank == j.senior() {
		return tensors
	}
	return slices.DeleteFunc(slices.Clone(tensors), func(t Tensor) bool { return !t.isPart() })
}

// rewriteShardedIfChanged is the writeAttempt of amendCheckpoint.
func (j *Job) rewriteShardedIfChanged(ctx context.Context, state State) (writeErr, err error) {
	tensors, err := j.tensorsOf(state)
	if err != nil {
		return nil, err
	}
	current, err := describeContents(j.savedTensors(tensors))
	if err != nil {
		return nil, err
	}

	changes := []int{0}
	if !reflect.DeepEqual(current, j.checkpoints.written) {
		changes[0] = 1
	}
	if err := allreduce.AllReduce(ctx, j.group, changes, reduce.Sum); err != nil || changes[0] == 0 {
		return nil, err
	}

	if j.rank == j.senior() {
		j.warnOfLateChange()
	}

	// If this attempt fails, the next one must write again, even though the ranks have noted their new contents.
	writeErr, err = j.writeSharded(ctx, state)
	j.checkpoints.written = nil
	return writeErr, err
}

// loadParts fills the parts of state from the checkpoint of the most senior rank. file is this rank's checkpoint, or
// nil if it has none, and own is its failure to load that checkpoint. The results are those of shareFailure.
func (j *Job) loadParts(ctx context.Context, state State, file *checkpointFile, own error) (failure, err error) {
	// Compare the ranks first. If a rank that joined later has another model, it fails alone here, whereas its failure
	// to load the checkpoint would end the job.
	c, invalid, err := j.newCourier(ctx, state)
	if err != nil {
		return nil, err
	}
	if invalid != nil {
		return invalid, nil
	}
	defer c.close()

	if failure, err = shareFailure(ctx, j.group, own); failure != nil || err != nil {
		return failure, err
	}

	found := []bool{file != nil}
	if err := allreduce.Broadcast(ctx, j.group, found, c.root); err != nil {
		return nil, err
	}
	if !found[0] {
		return j.requireInitialState(), nil
	}

	if c.isRoot() {
		failure = j.describeLoad(file.Name(), readParts(file, file.size, c))
	}
	if err := c.finishScattering(); err != nil {
		return nil, err
	}
	return shareFailure(ctx, j.group, failure)
}

// requireInitialState returns an error if the job has begun a step. It cannot then start again without a checkpoint,
// because it does not know whether the program has set all of its tensors to their initial values.
func (j *Job) requireInitialState() error {
	if !j.history.begun {
		return nil
	}
	return errors.New("parts of the sharded state are lost, and " + string(j.checkpoints.dir) + " has no checkpoint to return to; " +
		"start the job again, and call Checkpoint before the first step to survive such an early failure")
}
