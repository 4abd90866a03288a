package ddp

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
)

// Resume loads state and [Job.Step] from the latest checkpoint in dir, if there is one, and makes dir the
// directory of [Job.Checkpoint]. All ranks must call it once, before the first [Job.Next], and again after
// [ErrRanksChanged]. The number of ranks may differ from that of the job that wrote the checkpoint. Each job needs a
// directory of its own.
//
// Afterward, all ranks have the state and the step of the rank that has loaded the highest step, so dir need
// not be on a shared file system. That rank logs the path and the step of its checkpoint. If all ranks can see that
// checkpoint, each reads its own parts of sharded tensors; see [Tensor.Part]. Otherwise that rank sends them.
//
// After ErrRanksChanged, only the most senior ranks look for a checkpoint, so they must share dir for the job to
// survive the failure of the writer. If they find none, and the job has already taken or loaded a step, all ranks
// leave the job with an error.
//
// A rank that is [Job.Joining] loads no checkpoint. Resume instead calls Next for it, which receives the state
// and the step from the running job, and returns any error of Next except for [ErrStopped]. The other ranks
// have then begun a step and wait for this one, so load data before Resume. The program's own first Next
// returns at once, with ErrStopped if the job is stopping, and the rank takes part in that step. Between Resume
// and that Next, [Job.Save] and Checkpoint do nothing.
//
// If the latest checkpoint on any rank is damaged, all ranks leave the job with an error that names the file.
// They also do so if its tensors differ from those of state, unless state is a [Restorer]. The contents of
// state are then undefined, and the checkpoints are unchanged. If another job has written that checkpoint since
// the launcher first started this job, all ranks leave in the same way with [ErrSuperseded]. To recognize
// that case, the job keeps empty files in dir/.ringo-jobs.
func (j *Job) Resume(ctx context.Context, dir string, state State) error {
	if err := j.usable(); err != nil {
		return err
	}
	switch {
	case dir == "" || state == nil:
		return invalidf("Resume: dir is empty or state is nil")
	case j.started() || j.checkpoints.dir != "":
		return invalidf("Resume: call it once, before the first call of Next")
	}

	j.checkpoints.dir = checkpointDir(dir)
	j.mustResume = false
	if j.Joining() {
		return j.resumeRunning(ctx, state)
	}

	j.declareParts(state)
	if j.history.sharded {
		return j.resumeSharded(ctx, state)
	}
	return j.resumeReplicated(ctx, state)
}

// resumeReplicated implements Resume for a state without parts, on a rank that is not joining.
func (j *Job) resumeReplicated(ctx context.Context, state State) error {
	// If a rank cannot load its checkpoint, all ranks first learn of that and commit, and only then leave. If that
	// rank left at once, the others could take its departure for a crash, and train on from an older checkpoint.
	file, failure := j.loadLatest(state)
	defer file.release()

	isSource := false
	err := j.do(ctx, status{call: callResume}, func(g *allreduce.Group) (err error) {
		failure, err = shareFailure(ctx, g, failure)
		if failure != nil || err != nil {
			return err
		}
		isSource = j.senior() == j.rank
		return j.adoptMostAdvanced(ctx, state)
	})
	if err != nil {
		return err
	}
	if failure != nil {
		return j.fail(failure)
	}

	if isSource {
		j.logResumption(file)
	}
	return nil
}

func (j *Job) logResumption(file *CheckpointReader) {
	if file != nil {
		j.logger().Info("resuming from a checkpoint", "checkpoint", file.path, "step", j.step)
	}
}

// resumeRunning implements Resume on a joining rank. It calls Next to receive the state, and keeps the result,
// which the program's own first call of Next will return.
func (j *Job) resumeRunning(ctx context.Context, state State) error {
	err := j.Next(ctx, state)
	if err != nil && !errors.Is(err, ErrStopped) {
		return err
	}

	j.early = &earlyNext{err: err}
	return nil
}

// An earlyNext is the result of a call of Next that Resume has made.
type earlyNext struct{ err error }

// loadLatest reads the state, except for its parts, and the step from the latest checkpoint that this rank can see.
// It returns that checkpoint, which the caller must release, or nil if there is none.
func (j *Job) loadLatest(state State) (*CheckpointReader, error) {
	dir := j.checkpoints.dir
	if isShardedCheckpoint(string(dir)) {
		return nil, fmt.Errorf("%w: rank %d cannot resume from %s, which is one checkpoint and not the directory of a job; "+
			"to resume from it, copy it into a new directory under the name %s", allreduce.ErrInvalid, j.launchRank, dir,
			checkpointID{}.name(shardedName))
	}

	latest, found, err := dir.latest()
	if err != nil {
		return nil, fmt.Errorf("rank %d cannot look for checkpoints: %w", j.launchRank, err)
	}
	if !found {
		return nil, j.claim(string(dir), 0)
	}

	// Claim before reading. The checkpoint of another job may not fit the state, and the error should then name
	// the other job as the cause.
	path := dir.path(latest)
	if err := j.claim(string(dir), latest.fence); err != nil {
		return nil, j.describeLoad(path, err)
	}

	file, err := openReader(path)
	if err != nil {
		return nil, j.describeLoad(path, err)
	}
	if err := file.load(state); err != nil {
		return file, j.describeLoad(path, err)
	}

	j.step = file.Step()
	return file, nil
}

// describeLoad adds the rank and the path of a checkpoint to err, unless that is nil.
func (j *Job) describeLoad(path string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("rank %d cannot resume from %s: %w", j.launchRank, path, err)
}

// adoptMostAdvanced copies the state and the step from the most senior rank. The first Next would do that too,
// but a program that has resumed after its last step never calls it.
func (j *Job) adoptMostAdvanced(ctx context.Context, state State) error {
	step := int(j.statuses[j.senior()].step)

	const wanted = true // only the tensors that differ are sent
	copied, err := j.transfer(ctx, state, wanted)
	if copied { // even after an error, the step must match the state: this rank may be the next source
		j.step = step
	}
	return err
}
