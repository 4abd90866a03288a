package ddp

// A job that resumes from a checkpoint continues with Next. If the program changes its state between Checkpoint and
// Next, a resumed job therefore lacks that change. Each rank detects this by comparing checksums.

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
)

// A savedState is what one rank remembers of a call of Checkpoint.
type savedState struct {
	// The file has this step. Its fencing number may be higher, and there may be several files, if ranks have failed
	// during the call.
	first checkpointID

	tensors []tensorInfo // this rank's, with checksums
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

	current, err := readContents(state)
	if err != nil {
		return j.fail(err)
	}
	failure := j.describeLateChange(saved, current.describe())

	// All ranks must learn of a change on any of them. They would otherwise take that rank's departure for a crash.
	err = j.do(ctx, status{call: callVerify}, func(g *allreduce.Group) (err error) {
		failure, err = shareFailure(ctx, g, failure)
		return err
	})
	if failure == nil {
		return err
	}

	// A write in the background would publish the checkpoint after its rejection.
	j.background.join()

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
