package ddp

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"

	"github.com/ringo-ccl/ringo/allreduce"
)

// checkpoints is what a job knows about its checkpoints.
type checkpoints struct {
	dir checkpointDir // "" until Resume

	// These describe the latest call of Checkpoint, until the following Next.
	taken   bool
	step    int
	written []tensorInfo // with checksums; those of this rank's tensors that were written, or nil

	warned bool // of a state that has changed after Checkpoint
}

// Resume loads state and [Job.Step] from the latest checkpoint in dir, if there is one, and makes dir the
// directory of [Job.Checkpoint]. All ranks must call it once, before the first [Job.Next], and again after
// [ErrRanksChanged]. The number of ranks may differ from that of the job that wrote the checkpoint. Each job needs a
// directory of its own.
//
// Afterward, all ranks have the state and the step of the rank that has loaded the highest step, so dir need
// not be on a shared file system. That rank logs the path and the step of its checkpoint. It also sends each rank its
// parts of sharded tensors; see [Tensor.Part].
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
// the launcher first started this job, all ranks leave in the same way with [ErrSuperseded]; see [Job.Claim].
func (j *Job) Resume(ctx context.Context, dir string, state State) error {
	if err := j.usable(); err != nil {
		return err
	}
	switch {
	case dir == "" || state == nil:
		return invalidf("Resume: dir is empty or state is nil")
	case j.Started() || j.checkpoints.dir != "":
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
	defer file.close()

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

func (j *Job) logResumption(file *checkpointFile) {
	if file != nil {
		j.Logger().Info("resuming from a checkpoint", "checkpoint", file.Name(), "step", j.step)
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

// A checkpointFile is an open checkpoint.
type checkpointFile struct {
	*os.File
	size int64
}

// close does nothing if f is nil.
func (f *checkpointFile) close() {
	if f != nil {
		_ = f.Close() // it was only read
	}
}

// loadLatest reads the state, except for its parts, and the step from the latest checkpoint that this rank can see.
// It returns that checkpoint, which the caller must close, or nil if there is none.
func (j *Job) loadLatest(state State) (*checkpointFile, error) {
	dir := j.checkpoints.dir
	id, found, err := dir.latest()
	if err != nil {
		return nil, fmt.Errorf("rank %d cannot look for checkpoints: %w", j.launchRank, err)
	}
	if !found {
		return nil, j.Claim(string(dir), 0)
	}

	f, err := os.Open(dir.path(id))
	if err != nil {
		return nil, j.describeLoad(dir.path(id), err)
	}
	file := &checkpointFile{File: f}
	return file, j.describeLoad(f.Name(), j.load(file, id, state))
}

func (j *Job) load(file *checkpointFile, id checkpointID, state State) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}
	file.size = info.Size()

	// Claim before reading. The checkpoint of another job may not fit the state, and the error should then name
	// the other job as the cause.
	if err := j.Claim(string(j.checkpoints.dir), id.fence); err != nil {
		return err
	}

	step, err := readArchive(file, file.size, state)
	if err != nil {
		return err
	}
	j.step = step
	return nil
}

// describeLoad adds the rank and the path of a checkpoint to err, unless that is nil.
func (j *Job) describeLoad(path string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("rank %d cannot resume from %s: %w", j.launchRank, path, err)
}

// shareFailure tells all ranks of g whether any has failed. failure is own if that is not nil, and otherwise
// the error of the lowest rank that has one, as decodeError returns it. err is an error of the exchange itself.
func shareFailure(ctx context.Context, g *allreduce.Group, own error) (failure, err error) {
	failures, err := allreduce.AllGatherBytes(ctx, g, encodeError(own))
	if own != nil || err != nil {
		return own, err
	}

	for _, encoded := range failures {
		if len(encoded) > 0 {
			return decodeError(encoded), nil
		}
	}
	return nil, nil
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

// Checkpoint writes state and [Job.Step] to the directory of [Job.Resume]. It is a call of [Job.Save], so all
// ranks must make it, one of them writes, and an error of the write leaves the job usable. All ranks that
// resume get the writer's Local tensors. The parts of sharded tensors travel to the writer in small pieces, so the
// checkpoint is one file in any case.
//
// A program that resumes from the checkpoint continues with [Job.Next], as a joining rank does. So call
// Checkpoint when the state is ready for the next step: after the step's update and after advancing any
// counters in the state, after the last step, or after [ErrStopped].
//
// If the program changes the state between Checkpoint and the following Next, without taking a step, Next
// writes the checkpoint again and logs a warning. Move the call of Checkpoint after that change, because a
// failure between the two writes would lose it.
//
// A nil error means that the checkpoint is on stable storage. It appears atomically, with the name
// checkpoint-FENCE-STEP.zip. The latest checkpoint is the one with the highest [Job.Fence], and then the
// highest step. Checkpoint keeps the new checkpoint and the one before it. It deletes older ones, so the
// directory needs room for three. Before it writes, it deletes what killed writers have left behind.
//
// If a job that started later has written to the directory, its checkpoints have a higher fencing number, so
// Resume would never choose a checkpoint of this job. Checkpoint then writes nothing, and all ranks leave the
// job with [ErrSuperseded].
func (j *Job) Checkpoint(ctx context.Context, state State) error {
	c := &j.checkpoints
	switch {
	case c.dir == "":
		return invalidf("Checkpoint: the job has no directory; call Resume first")
	case state == nil:
		return invalidf("Checkpoint: state is nil")
	case j.early != nil:
		return nil
	case j.partsSaved && errors.Is(j.err, ErrStopped): // Next has written this checkpoint before a rank left
		return nil
	}

	var err error
	c.written = nil
	if j.history.sharded {
		err = j.saveWith(ctx, state, j.writeSharded)
	} else {
		err = j.Save(ctx, state, func() error { return j.writeCheckpoint(state, nil) })
	}
	if err != nil {
		return err
	}

	c.taken = true
	c.step = j.step
	return nil
}

// writeCheckpoint runs on the writer. parts is nil unless the job has sharded tensors.
func (j *Job) writeCheckpoint(state State, parts *partStream) error {
	c := &j.checkpoints
	if c.dir == "" {
		return errors.New("the job has no directory; call Resume before the first Next")
	}
	id := checkpointID{fence: j.Fence(), step: j.step}

	// This comes first, because even Claim needs room.
	if err := c.dir.deleteLeftovers(id); err != nil {
		j.Logger().Warn("cannot delete the files of killed writers", "cause", err)
	}

	latest, _, err := c.dir.latest() // its fencing number is 0 if there is none
	if err != nil {
		return err
	}
	if err := j.Claim(string(c.dir), latest.fence); err != nil {
		return err
	}

	tensors, err := j.tensorsOf(state)
	if err != nil {
		return err
	}

	var written []tensorInfo
	err = c.dir.create(id, func(f *os.File) (err error) {
		written, err = writeArchive(f, j.step, tensors, parts)
		return err
	})
	if err != nil {
		return err
	}
	c.written = written

	if err := c.dir.prune(id); err != nil {
		j.Logger().Warn("cannot delete old checkpoints", "cause", err)
	}
	return nil
}

// amendCheckpoint is called at the start of Next. If the program has called Checkpoint at this step and has
// changed the state since, it writes the checkpoint again.
// Such a change causes only a warning, whereas the GoMLX adapter rejects a changed counter. A Job counts the
// steps itself, so its place in the training does not depend on any value of the program.
//
// It runs a transaction, so all ranks must agree on whether a checkpoint was taken. They do: joining ranks are
// admitted only later in Next, so all ranks that take part here have made the same calls of Checkpoint.
func (j *Job) amendCheckpoint(ctx context.Context, state State) error {
	c := &j.checkpoints
	isDue := c.taken && c.step == j.step
	c.taken = false
	if !isDue {
		return nil
	}

	attempt := j.onSenior(func() error { return j.rewriteIfChanged(state) })
	if j.history.sharded {
		attempt = j.rewriteShardedIfChanged
	}

	writeErr, err := j.transactWrite(ctx, state, attempt)
	if writeErr != nil {
		return j.fail(writeErr)
	}
	return err
}

func (j *Job) rewriteIfChanged(state State) error {
	c := &j.checkpoints
	if c.written == nil { // the rank that wrote the checkpoint is gone, and only it had the checksums
		return j.writeCheckpoint(state, nil)
	}

	tensors, err := state.Tensors()
	if err != nil {
		return err
	}
	current, err := describeContents(tensors)
	if err != nil {
		return err
	}
	if reflect.DeepEqual(current, c.written) {
		return nil
	}

	j.warnOfLateChange()
	return j.writeCheckpoint(state, nil)
}

// warnOfLateChange logs, once, that the program has changed the state after Checkpoint.
func (j *Job) warnOfLateChange() {
	if !j.checkpoints.warned {
		j.checkpoints.warned = true
		j.Logger().Warn("the state has changed between Checkpoint and Next, so the checkpoint is written again; "+
			"call Checkpoint after the step's last change", "step", j.step)
	}
}

// describeContents returns the descriptions of the tensors with their checksums. The result is not nil.
func describeContents(tensors []Tensor) ([]tensorInfo, error) {
	var copier copier
	defer copier.close()
	sums, err := copier.checksums(tensors)
	if err != nil {
		return nil, err
	}

	infos := make([]tensorInfo, len(tensors))
	for i, t := range tensors {
		infos[i] = infoOf(t)
		infos[i].Checksum = sums[i]
	}
	return infos, nil
}
