package ddp

// A checkpoint with one writer is written under a hidden name, and then renamed. One with several writers is a
// directory, which has a hidden name until it is complete:
//
//  1. The writer of the whole tensors creates the directory, in the job's transaction.
//  2. Each rank writes its files there, each under a temporary name, and renames a file once it is durable.
//  3. Each rank then counts the files. The one that finds them complete renames the directory.
//
// Each rank has a file of its own, because many file systems serialize the writes to one file.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"sync/atomic"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
)

// A checkpointWrite is one rank's part of writing a checkpoint. Unless it has a stream, it does not use the job, and
// can run in the background.
type checkpointWrite struct {
	dir      checkpointDir
	id       checkpointID
	contents *contents
	logger   *slog.Logger
	wrapFile func(io.Writer) io.Writer // see Job.wrapFile

	// index describes the whole tensors. It is nil except on the writer of the archive.
	index []tensorInfo
	// stream supplies the sharded tensors, if they go into the archive and other ranks have parts of them.
	stream *partStream

	files    int    // in the checkpoint's directory, or 0 if the checkpoint is only an archive
	partFile string // the name of this rank's file in that directory, or ""

	published atomic.Bool // the checkpoint is durable, and this rank has made it so
}

// newWrite returns a write of the checkpoint of the given step, which has nothing to do yet.
func (j *Job) newWrite(step int, c *contents) *checkpointWrite {
	return &checkpointWrite{
		dir:      j.checkpoints.dir,
		id:       checkpointID{fence: j.fence(), step: step},
		contents: c,
		logger:   j.logger(),
		wrapFile: j.wrapFile,
	}
}

// run writes this rank's files, and publishes the checkpoint if that completes it.
func (w *checkpointWrite) run() error {
	if w.files == 0 {
		if err := w.dir.create(w.id, w.wrap(w.writeArchive)); err != nil {
			return err
		}
		w.finish()
		return nil
	}

	partial := w.dir.pathAs(partialShardedName, w.id)
	if w.index != nil {
		if err := createInPartial(filepath.Join(partial, archiveName), w.wrap(w.writeArchive)); err != nil {
			return err
		}
	}
	if w.partFile != "" {
		if err := createInPartial(filepath.Join(partial, w.partFile), w.wrap(w.writeParts)); err != nil {
			return err
		}
	}
	return w.publish()
}

func (w *checkpointWrite) wrap(write func(io.Writer) error) func(io.Writer) error {
	if w.wrapFile == nil {
		return write
	}
	return func(f io.Writer) error { return write(w.wrapFile(f)) }
}

// publish makes the checkpoint's directory visible, if it is complete and still hidden.
func (w *checkpointWrite) publish() error {
	renamed, err := w.dir.publish(w.id, w.files)
	if renamed && err == nil {
		w.finish()
	}
	return err
}

// finish follows the publication.
func (w *checkpointWrite) finish() {
	w.published.Store(true)
	if err := w.dir.prune(w.id); err != nil {
		w.logger.Warn("cannot delete old checkpoints", "cause", err)
	}
}

// isPublished reports whether this rank has published the checkpoint. w may be nil. It is safe for concurrent use.
func (w *checkpointWrite) isPublished() bool { return w != nil && w.published.Load() }

// leadsDirectory reports whether this rank has created the checkpoint's directory. w may be nil.
func (w *checkpointWrite) leadsDirectory() bool { return w != nil && w.files > 0 && w.index != nil }

func (w *checkpointWrite) writeArchive(out io.Writer) error {
	var copier copier
	defer copier.close()

	return writeArchive(out, w.id.step, w.index, func(i int, entry io.Writer) error {
		t := w.contents.tensors[i]
		export := func(consume func([]byte) error) error { return copier.export(t, consume) }
		if w.stream != nil && t.isPart() {
			export = func(consume func([]byte) error) error { return w.stream.gather(i, consume) }
		}
		return writeTensor(entry, t.Name, w.index[i].Checksum, export)
	})
}

// writeParts writes this rank's parts one after the other.
func (w *checkpointWrite) writeParts(out io.Writer) error {
	var copier copier
	defer copier.close()

	for i, t := range w.contents.tensors {
		if !t.isPart() {
			continue
		}

		export := func(consume func([]byte) error) error { return copier.export(t, consume) }
		if err := writeTensor(out, t.Name, w.contents.sums[i], export); err != nil {
			return err
		}
	}
	return nil
}

// writeTensor writes the pieces from export, which must have the given checksum. The checksum in the index is computed
// before the write, so a tensor that another goroutine is changing would make the checkpoint unreadable.
func writeTensor(out io.Writer, name string, want uint32, export func(consume func([]byte) error) error) error {
	var sum uint32
	err := export(func(piece []byte) error {
		sum = preempt.UpdateCRC32(sum, piece)
		_, err := out.Write(piece)
		return err
	})
	if err == nil && sum != want {
		return fmt.Errorf("tensor %q has changed during the write; let no other goroutine change the state during Checkpoint", name)
	}
	return err
}

// errPartsMissing means that the directory of a checkpoint lacks files, although no rank has reported a failed write.
var errPartsMissing = errors.New("its directory lacks the parts of a rank; that rank has failed, or the ranks do not see the same files")

// concludeWrite tells all ranks how a write has ended, and whether any of them knows the checkpoint to be published. All
// ranks must call it once their own part has ended. w is that part or nil, and own is its error. isKnown means that this rank
// has already learned of the publication. writeErr and err are the results of a writeAttempt.
func (j *Job) concludeWrite(ctx context.Context, w *checkpointWrite, own error, isKnown bool) (published bool, writeErr, err error) {
	writeErr, err = shareFailure(ctx, j.group, own)
	if err != nil {
		return false, nil, err
	}

	// No rank is writing any longer. A network file system may have hidden the last files from each other's writers.
	var publishErr error
	if w.leadsDirectory() {
		if writeErr == nil {
			publishErr = j.write(w.publish)
		}
		w.dir.discardPartial(w.id)
	}
	if writeErr != nil {
		return false, writeErr, nil
	}

	published, err = anyRankSays(ctx, j.group, isKnown || w.isPublished())
	if published || err != nil {
		return published, nil, err
	}
	writeErr, err = shareFailure(ctx, j.group, publishErr)
	return false, writeErr, err
}
