package ddp

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/ringo-ccl/ringo/allreduce"
)

// checkpoints is what a job knows about its checkpoints.
type checkpoints struct {
	dir checkpointDir // "" until Resume

	latest *savedState // of the latest call of Checkpoint, until the job has verified it
}

// A savedState is what one rank remembers of a call of Checkpoint.
type savedState struct {
	// The file has this step. Its fencing number may be higher, and there may be several files, if ranks have failed
	// during the call.
	first checkpointID

	tensors []tensorInfo // this rank's, with checksums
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
		j.logger().Info("resuming from a checkpoint", "checkpoint", file.Name(), "step", j.step)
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
		return nil, j.claim(string(dir), 0)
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
	if err := j.claim(string(j.checkpoints.dir), id.fence); err != nil {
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
// If the program changes the state between Checkpoint and the following Next, without taking a step or calling
// Checkpoint again, Next returns [allreduce.ErrInvalid] with the rank and the tensor. A job that resumed from that
// checkpoint would lack the change. All ranks then leave the job, and add ".rejected" to the name of the checkpoint,
// so that a restart returns to the one before it and fails again.
//
// Checkpoint itself returns ErrInvalid on all ranks, and leaves no file, if state refers to arrays that have moved;
// see [Tensors].
//
// A nil error means that the checkpoint is on stable storage. It appears atomically, with the name
// checkpoint-FENCE-STEP.zip. The latest checkpoint is the one with the highest [allreduce.Group.Fence], and then the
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

	write := func() error { return j.writeCheckpoint(state, nil) }
	if j.isolated && !j.history.sharded { // no Next can follow
		return j.saveAlone(write)
	}
	attempt := j.onSenior(write)
	if j.history.sharded {
		attempt = j.writeSharded
	}

	saved := &savedState{first: checkpointID{fence: j.fence(), step: j.step}}
	if c.latest != nil && c.latest.first.step == j.step {
		saved.first = c.latest.first
	}
	err := j.saveWith(ctx, state, func(ctx context.Context, state State) (writeErr, err error) {
		if saved.tensors, err = describeContents(state); err != nil {
			return nil, err
		}
		return attempt(ctx, state)
	})
	if err == nil {
		c.latest = saved
	}
	return err
}

// writeCheckpoint runs on the writer. parts is nil unless the job has sharded tensors.
func (j *Job) writeCheckpoint(state State, parts *partStream) error {
	c := &j.checkpoints
	if c.dir == "" {
		return errors.New("the job has no directory; call Resume before the first Next")
	}
	id := checkpointID{fence: j.fence(), step: j.step}

	// This comes first, because even claim needs room.
	if err := c.dir.deleteLeftovers(id); err != nil {
		j.logger().Warn("cannot delete the files of killed writers", "cause", err)
	}

	latest, _, err := c.dir.latest() // its fencing number is 0 if there is none
	if err != nil {
		return err
	}
	if err := j.claim(string(c.dir), latest.fence); err != nil {
		return err
	}

	tensors, err := j.tensorsOf(state)
	if err != nil {
		return err
	}

	err = c.dir.create(id, func(f *os.File) error {
		written, err := writeArchive(f, j.step, tensors, parts)
		if err != nil || parts != nil { // writeParts has looked for stale tensors
			return err
		}
		return j.rejectStale(state, written)
	})
	if err != nil {
		return err
	}

	if err := c.dir.prune(id); err != nil {
		j.logger().Warn("cannot delete old checkpoints", "cause", err)
	}
	return nil
}

// verifyCheckpoint fails the job and rejects the latest checkpoint if state has changed on any rank since
// [Job.Checkpoint]. It does nothing if that checkpoint has already been verified.
func (j *Job) verifyCheckpoint(ctx context.Context, state State) error {
	// All ranks agree on whether there is anything to verify, because they have made the same calls of Checkpoint since
	// the latest Next, which is the only place where a rank joins.
	saved := j.checkpoints.latest
	dir := j.checkpoints.dir // regrouping forgets it
	if saved == nil {
		return nil
	}
	j.checkpoints.latest = nil

	current, err := describeContents(state)
	if err != nil {
		return j.fail(err)
	}
	failure := j.describeLateChange(saved, current)

	// All ranks must learn of a change on any of them. They would otherwise take that rank's departure for a crash.
	err = j.do(ctx, status{call: callVerify}, func(g *allreduce.Group) (err error) {
		failure, err = shareFailure(ctx, g, failure)
		return err
	})
	if failure == nil {
		return err
	}

	// Every rank tries, because the launcher may restart the job as soon as one of them has ended.
	last := checkpointID{fence: j.fence(), step: saved.first.step}
	if err := dir.reject(saved.first, last); err != nil {
		failure = fmt.Errorf("%w; remove the checkpoint of step %d, which rank %d cannot rename: %w", failure, last.step, j.launchRank, err)
	}

	// A change on only some of the ranks is better described as a divergence.
	if err == nil && j.started() {
		_ = j.Check(ctx, state) // its error is in j.err, which fail keeps
	}
	return j.fail(failure)
}

// describeLateChange returns an error that names the first tensor in which current differs from saved, or nil.
func (j *Job) describeLateChange(saved *savedState, current []tensorInfo) error {
	for i := range max(len(saved.tensors), len(current)) {
		inBoth := i < min(len(saved.tensors), len(current))
		if inBoth && saved.tensors[i].equal(current[i]) {
			continue
		}

		changed := saved.tensors
		if i >= len(changed) {
			changed = current
		}
		return fmt.Errorf("%w: tensor %q has changed on rank %d after the checkpoint of step %d, so a job that resumed from "+
			"that checkpoint would lose the change; change the state together with the step's update, and then call Checkpoint",
			allreduce.ErrInvalid, changed[i].Name, j.launchRank, saved.first.step)
	}
	return nil
}

// describeContents returns the descriptions of the tensors of state with their checksums.
func describeContents(state State) ([]tensorInfo, error) {
	tensors, err := state.Tensors()
	if err != nil {
		return nil, err
	}
	sums, err := checksumsOf(tensors)
	if err != nil {
		return nil, err
	}

	infos := make([]tensorInfo, len(tensors))
	for i, t := range tensors {
		infos[i] = infoOf(t)
		infos[i].Shape = slices.Clone(t.Shape)
		infos[i].Checksum = sums[i]
	}
	return infos, nil
}
