package ddp

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A checkpointID identifies a checkpoint. A writer that the job has evicted, or that belongs to an earlier run,
// has a lower fencing number. Its checkpoints therefore precede those of the current ranks, whatever their steps.
type checkpointID struct {
	fence uint64
	step  int
}

func (id checkpointID) compare(other checkpointID) int {
	return cmp.Or(cmp.Compare(id.fence, other.fence), cmp.Compare(id.step, other.step))
}

// These are the formats of the names in a checkpointDir.
const (
	// A checkpoint is a file if one rank has written it, and otherwise a directory.
	completeName = "checkpoint-%d-%d.zip"
	shardedName  = "checkpoint-%d-%d.sharded"

	// A job may save a step twice, and a rename cannot replace a directory. The first checkpoint therefore moves to this
	// name, under which it stays valid until the second one is complete.
	replacedName = shardedName + ".replaced"

	// A checkpoint has these names while it is written or deleted.
	partialName        = "." + completeName + temporarySuffix
	partialShardedName = "." + shardedName + temporarySuffix
	deletedName        = "." + shardedName + ".deleted"

	temporarySuffix = ".partial"
	rejectedSuffix  = ".rejected" // of a checkpoint that no job may resume from
)

var (
	// completeNames has the formats of valid checkpoints. Of two with the same ID, the later format is the newer one.
	completeNames = []string{replacedName, completeName, shardedName}
	rejectedNames = []string{replacedName + rejectedSuffix, completeName + rejectedSuffix, shardedName + rejectedSuffix}
)

func (id checkpointID) name(format string) string { return fmt.Sprintf(format, id.fence, id.step) }

// A dirEntry is a file or a directory in a checkpointDir.
type dirEntry struct {
	checkpointID
	format string
}

// A checkpointDir is the path of a directory with checkpoints. Its methods ignore all other files.
type checkpointDir string

func (d checkpointDir) path(e dirEntry) string { return d.pathAs(e.format, e.checkpointID) }

func (d checkpointDir) pathAs(format string, id checkpointID) string {
	return filepath.Join(string(d), id.name(format))
}

// list returns the entries whose names have one of the formats, ordered by their IDs and then like the formats.
func (d checkpointDir) list(formats ...string) ([]dirEntry, error) {
	files, err := os.ReadDir(string(d))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	var entries []dirEntry
	for _, format := range formats {
		for _, file := range files {
			e := dirEntry{format: format}
			_, err := fmt.Sscanf(file.Name(), format, &e.fence, &e.step)
			if err == nil && e.name(format) == file.Name() { // Sscanf accepts a suffix such as ".bad"
				entries = append(entries, e)
			}
		}
	}
	slices.SortStableFunc(entries, func(a, b dirEntry) int { return a.compare(b.checkpointID) })
	return entries, nil
}

func (d checkpointDir) latest() (e dirEntry, found bool, err error) {
	entries, err := d.list(completeNames...)
	if len(entries) == 0 {
		return e, false, err
	}
	return entries[len(entries)-1], true, nil
}

// prepare lets the checkpoint with the given ID be written, in either form.
func (d checkpointDir) prepare(id checkpointID) error {
	if err := os.MkdirAll(string(d), 0o777); err != nil {
		return err
	}
	return ignoreMissing(os.Rename(d.pathAs(shardedName, id), d.pathAs(replacedName, id)))
}

// create adds or replaces a checkpoint that is a file, with the contents from write. After a crash or a power failure at
// any point, the checkpoint is either complete or as it was before.
func (d checkpointDir) create(id checkpointID, write func(io.Writer) error) error {
	if err := createFile(d.pathAs(completeName, id), d.pathAs(partialName, id), write); err != nil {
		return err
	}
	return syncDir(string(d))
}

// createPartial creates the empty, hidden directory of a checkpoint that several ranks write.
func (d checkpointDir) createPartial(id checkpointID) error {
	if err := d.remove(dirEntry{id, partialShardedName}); err != nil {
		return err
	}
	return os.Mkdir(d.pathAs(partialShardedName, id), 0o777)
}

// hasPartial reports whether this process sees the result of createPartial.
func (d checkpointDir) hasPartial(id checkpointID) bool {
	return exists(d.pathAs(partialShardedName, id))
}

// discardPartial deletes the directory from createPartial, unless it has been published.
func (d checkpointDir) discardPartial(id checkpointID) {
	_ = d.remove(dirEntry{id, partialShardedName}) // otherwise the next writer does
}

// createInPartial adds a file to the directory from createPartial.
func createInPartial(path string, write func(io.Writer) error) error {
	return createFile(path, path+temporarySuffix, write)
}

// publish gives the directory from createPartial its final name, if it has the given number of complete files. Several
// ranks may call it at once. It reports whether this call has renamed the directory.
func (d checkpointDir) publish(id checkpointID, files int) (renamed bool, err error) {
	partial := d.pathAs(partialShardedName, id)
	found, err := os.ReadDir(partial)
	if err != nil {
		return false, ignoreMissing(err)
	}

	// A file system or a desktop may add hidden files.
	isNoPart := func(e fs.DirEntry) bool {
		return strings.HasSuffix(e.Name(), temporarySuffix) || strings.HasPrefix(e.Name(), ".")
	}
	if len(slices.DeleteFunc(found, isNoPart)) < files {
		return false, nil
	}

	if err := syncDir(partial); err != nil {
		return false, ignoreMissing(err)
	}
	if err := os.Rename(partial, d.pathAs(shardedName, id)); err != nil {
		if !d.hasPartial(id) { // another rank was first
			return false, nil
		}
		return false, err
	}
	return true, syncDir(string(d))
}

// reject renames the checkpoints of one step, with the fencing numbers from first to last, so that no job resumes from
// them. It does not delete them, because the user may prefer one to the loss of its steps. It deletes those that were
// rejected earlier, or each restart would add one.
func (d checkpointDir) reject(first, last checkpointID) error {
	entries, err := d.list(completeNames...)
	if err != nil {
		return err
	}

	for _, e := range entries {
		if e.step != last.step || e.fence < first.fence || e.fence > last.fence {
			continue
		}

		err := os.Rename(d.path(e), d.path(e)+rejectedSuffix)
		if err != nil && !exists(d.path(e)) { // another rank has renamed it
			continue
		}
		if err == nil {
			err = syncDir(string(d))
		}
		if err != nil {
			return err
		}
	}

	_ = d.removeBefore(first, 0, rejectedNames...) // they only take up room
	return nil
}

// keptCheckpoints is the number of checkpoints that a directory has between writes.
const keptCheckpoints = 2

// deleteLeftovers frees the room that the coming checkpoint own needs. A killed writer leaves a partial checkpoint or, if
// it has not got to prune, one checkpoint too many.
func (d checkpointDir) deleteLeftovers(own checkpointID) error {
	return errors.Join(
		d.removeBefore(own, 0, deletedName, partialName, partialShardedName),
		d.removeBefore(own, keptCheckpoints, completeNames...),
	)
}

// prune deletes the checkpoints that the new checkpoint own has displaced.
func (d checkpointDir) prune(own checkpointID) error {
	return d.removeBefore(own, keptCheckpoints-1, completeNames...)
}

// removeBefore deletes the entries with the given formats that precede own, except for the latest keep. Of several entries
// with one ID, it keeps at most the last. It never touches an entry after own, because the caller may have been superseded.
func (d checkpointDir) removeBefore(own checkpointID, keep int, formats ...string) error {
	entries, err := d.list(formats...)
	if err != nil {
		return err
	}

	var errs []error
	for i, e := range slices.Backward(entries) {
		order := e.compare(own)
		isReplaced := i+1 < len(entries) && entries[i+1].checkpointID == e.checkpointID
		switch {
		case order > 0:
		case isReplaced || (order < 0 && keep == 0):
			errs = append(errs, d.remove(e))
		case order < 0:
			keep--
		}
	}
	return errors.Join(errs...)
}

// remove deletes e. It is no error if e is missing, because a superseded writer may be pruning too.
//
// A directory first loses its name. A checkpoint thus never lacks a file, even if this process is killed, or if a rank
// that the job has evicted is about to publish it.
func (d checkpointDir) remove(e dirEntry) error {
	path := d.path(e)
	info, err := os.Lstat(path)
	if err != nil {
		return ignoreMissing(err)
	}
	if !info.IsDir() || e.format == deletedName {
		return os.RemoveAll(path)
	}

	deleted := d.pathAs(deletedName, e.checkpointID)
	if err := os.RemoveAll(deleted); err != nil {
		return err
	}
	if err := os.Rename(path, deleted); err != nil {
		return ignoreMissing(err)
	}
	return os.RemoveAll(deleted)
}
