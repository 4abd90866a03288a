package ddp

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
)

// resumeSharded implements Resume for a state with parts, on a rank that is not joining.
func (j *Job) resumeSharded(ctx context.Context, state State) error {
	// As in a job without parts, a rank that has joined later gets its state from the others. Whatever is in its
	// directory must not end the job.
	var file *CheckpointReader
	var failure error
	if !j.isJunior(j.rank, j.senior()) {
		file, failure = j.loadLatest(state)
	}
	defer file.release()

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
func (j *Job) loadParts(ctx context.Context, state State, file *CheckpointReader, own error) (failure, err error) {
	root := j.senior()
	l, failure, err := j.gatherLayout(ctx, state, root)
	if failure != nil || err != nil {
		return failure, err
	}

	if j.rank == root && file != nil && own == nil {
		own = j.describeLoad(file.path, file.checkLayout(l))
	}
	if failure, err = shareFailure(ctx, j.group, own); failure != nil || err != nil {
		return failure, err
	}

	chosen := []checkpointIdentity{identify(file)}
	if err := allreduce.Broadcast(ctx, j.group, chosen, root); err != nil {
		return nil, err
	}
	if !chosen[0].found {
		return j.requireInitialState(), nil
	}
	j.history.advanced = true

	// This rank may have loaded another checkpoint than the root, or none.
	if identify(file) != chosen[0] {
		file = j.openIdentical(chosen[0])
		defer file.release()
	}
	someLackFile, err := anyRankSays(ctx, j.group, file == nil)
	if err != nil {
		return nil, err
	}

	if someLackFile {
		return j.scatterParts(ctx, l, file, root)
	}
	return j.readOwnParts(ctx, l, file, root)
}

// A checkpointIdentity lets ranks find out whether they see the same checkpoint, whatever its path is on their hosts.
type checkpointIdentity struct {
	found  bool
	step   int
	digest uint32
}

// identify returns the zero value if file is nil.
func identify(file *CheckpointReader) checkpointIdentity {
	if file == nil {
		return checkpointIdentity{}
	}
	return checkpointIdentity{found: true, step: file.Step(), digest: file.archive.digest}
}

// openIdentical returns the checkpoint with the given identity, or nil if this rank cannot open it.
func (j *Job) openIdentical(want checkpointIdentity) *CheckpointReader {
	dir := j.checkpoints.dir
	entries, _ := dir.list(completeNames...) // the root sends the parts if there are none
	for _, e := range entries {
		if e.step != want.step {
			continue
		}

		file, _ := openReader(dir.path(e)) // likewise
		if identify(file) == want {
			return file
		}
		file.release()
	}
	return nil
}

// readOwnParts makes each rank read its parts from file, which is the same checkpoint on all of them. The root then
// verifies each whole tensor from the checksums of its parts. The results are those of shareFailure.
func (j *Job) readOwnParts(ctx context.Context, l *layout, file *CheckpointReader, root int) (failure, err error) {
	own, failure := file.readParts(l)
	if failure, err = shareFailure(ctx, j.group, j.describeLoad(file.path, failure)); failure != nil || err != nil {
		return failure, err
	}

	sums, err := l.gatherChecksums(ctx, j.group, own, root)
	if err != nil {
		return nil, err
	}
	for i, sum := range sums {
		if l.tensors[i].isPart() {
			failure = cmp.Or(failure, file.archive.Tensors[i].verify(sum))
		}
	}
	return shareFailure(ctx, j.group, j.describeLoad(file.path, failure))
}

// readParts fills this rank's parts, and returns their checksums by tensor.
func (r *CheckpointReader) readParts(l *layout) ([]uint32, error) {
	var copier copier
	defer copier.close()

	sums := make([]uint32, len(l.tensors))
	for i, t := range l.tensors {
		if !t.isPart() || t.memory().Len() == 0 {
			continue
		}

		in, err := r.section(i, l.byteOffset(i), t.memory().Len())
		if err != nil {
			return nil, err
		}
		if err := copier.fillAll(t, in.read); err != nil {
			return nil, err
		}
		sums[i] = in.sum
	}
	return sums, nil
}

// scatterParts makes the root send each rank its parts from file. The results are those of shareFailure.
func (j *Job) scatterParts(ctx context.Context, l *layout, file *CheckpointReader, root int) (failure, err error) {
	stream := newPartStream(ctx, j.group, l, root)
	defer stream.close()

	if stream.isRoot() {
		failure = j.describeLoad(file.path, file.sendParts(l, stream))
	}
	if err := stream.finishScattering(); err != nil {
		return nil, err
	}
	return shareFailure(ctx, j.group, failure)
}

// sendParts passes all sharded tensors to stream, and verifies them.
func (r *CheckpointReader) sendParts(l *layout, stream *partStream) error {
	for i, info := range r.archive.Tensors {
		if !l.tensors[i].isPart() {
			continue
		}

		in, err := r.section(i, 0, info.Bytes)
		if err != nil {
			return err
		}
		if err := stream.scatter(i, in.read); err != nil {
			return err
		}
		if err := info.verify(in.sum); err != nil {
			return err
		}
	}
	return nil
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
