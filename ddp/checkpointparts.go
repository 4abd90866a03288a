package ddp

import (
	"context"
	"fmt"
	"slices"
)

// writeParts writes the checkpoint of a state with parts, or leaves the write in c.pending. The given rank writes the
// whole tensors and the index. All ranks must call it. Its results are those of a writeAttempt.
func (c *checkpointCall) writeParts(ctx context.Context, writer int) (writeErr, err error) {
	j := c.job
	c.pending = nil

	l, failure, err := j.gatherLayout(ctx, c.state, writer)
	if err != nil {
		return nil, err
	}
	if failure != nil {
		return fmt.Errorf("ddp: step %d: %w", j.step, failure), nil
	}

	w, writeErr, err := c.planParts(ctx, l, writer)
	if writeErr != nil || err != nil {
		return writeErr, err
	}

	switch {
	case w.stream != nil:
		c.finished = true
		return j.writeThroughStream(ctx, w)
	case w.index == nil && w.partFile == "":
		w = nil
	}
	if c.inBackground {
		c.pending = w
		return nil, nil
	}
	return j.writeOwnFiles(ctx, w)
}

// planParts prepares the directory, and returns this rank's part of the write. The other results are those of a writeAttempt.
func (c *checkpointCall) planParts(ctx context.Context, l *layout, writer int) (w *checkpointWrite, writeErr, err error) {
	j := c.job
	if c.contents == nil { // see saveBeforeChange
		if c.contents, err = readContents(Tensors(l.tensors)); err != nil {
			return nil, nil, err
		}
	}

	sums, err := l.gatherChecksums(ctx, j.group, c.contents.sums, writer)
	if err != nil {
		return nil, nil, err
	}
	stale, err := j.rejectStaleParts(ctx, c.state, c.contents.sums, l, writer)
	if err != nil {
		return nil, nil, err
	}

	// A joining rank does not have the step yet.
	w = j.newWrite(int(j.statuses[writer].step), c.contents)
	holders := l.holders()
	othersHaveParts := !slices.Equal(holders, []int{writer})
	if j.rank == writer {
		writeErr = j.write(func() error { return c.prepareParts(w, stale, othersHaveParts) })
	}
	if writeErr, err = shareFailure(ctx, j.group, writeErr); writeErr != nil || err != nil {
		return nil, writeErr, err
	}

	if othersHaveParts {
		if err := j.divideWrite(ctx, w, l, writer); err != nil {
			return nil, nil, err
		}
	}
	if j.rank == writer {
		w.index = l.index(w.contents, sums, w.files > 0)
	}
	return w, nil, nil
}

// prepareParts runs on the writer. stale is the failure from rejectStaleParts.
func (c *checkpointCall) prepareParts(w *checkpointWrite, stale error, othersHaveParts bool) error {
	if stale != nil {
		return stale
	}
	if err := c.captureWholeTensors(); err != nil {
		return err
	}
	w.contents = c.contents

	if err := c.job.prepareDirectory(w.id); err != nil || !othersHaveParts {
		return err
	}
	return w.dir.createPartial(w.id)
}

// divideWrite gives each rank that has parts a file for them, if all of them see the directory that the writer has just
// created. Otherwise it gives w a stream.
func (j *Job) divideWrite(ctx context.Context, w *checkpointWrite, l *layout, writer int) error {
	holders := l.holders()
	hasParts := slices.Contains(holders, j.rank)
	someCannotSee, err := anyRankSays(ctx, j.group, hasParts && !w.dir.hasPartial(w.id))
	if err != nil {
		return err
	}

	if !someCannotSee {
		w.files = 1 + len(holders)
		if hasParts {
			w.partFile = partFileName(j.rank)
		}
		return nil
	}

	if j.rank == writer {
		w.dir.discardPartial(w.id)
		j.logger().Info("the ranks do not share the checkpoint directory, so they wait while one of them writes all parts", "dir", w.dir)
	}
	w.stream = newPartStream(ctx, j.group, l, writer)
	return nil
}

// writeOwnFiles runs w, which is nil on a rank with nothing to write. Its results are those of a writeAttempt.
func (j *Job) writeOwnFiles(ctx context.Context, w *checkpointWrite) (writeErr, err error) {
	if w != nil {
		writeErr = j.write(w.run)
	}

	published, writeErr, err := j.concludeWrite(ctx, w, writeErr, false)
	if writeErr == nil && err == nil && !published {
		return j.describeUnpublished(j.step), nil
	}
	return writeErr, err
}

// writeThroughStream makes the writer run w, and the other ranks send it their parts. Its results are those of a writeAttempt.
func (j *Job) writeThroughStream(ctx context.Context, w *checkpointWrite) (writeErr, err error) {
	defer w.stream.close()

	if w.stream.isRoot() {
		writeErr = j.write(w.run)
	}
	if err := w.stream.finishGathering(); err != nil {
		return nil, err
	}
	return shareFailure(ctx, j.group, writeErr)
}
