package ddp

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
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

// The names of a checkpoint, of the file in which it is written, and of one that the job must not resume from.
const (
	completeName = "checkpoint-%d-%d.zip"
	partialName  = "." + completeName + ".partial"
	rejectedName = completeName + ".rejected"
)

func (id checkpointID) name(format string) string { return fmt.Sprintf(format, id.fence, id.step) }

// A checkpointDir is the path of a directory with checkpoints. Its methods ignore all other files.
type checkpointDir string

func (d checkpointDir) path(id checkpointID) string { return d.pathAs(completeName, id) }

func (d checkpointDir) pathAs(format string, id checkpointID) string {
	return filepath.Join(string(d), id.name(format))
}

// list returns the IDs of the files whose names have the given format, from the earliest to the latest.
func (d checkpointDir) list(format string) ([]checkpointID, error) {
	entries, err := os.ReadDir(string(d))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	var ids []checkpointID
	for _, entry := range entries {
		var id checkpointID
		_, err := fmt.Sscanf(entry.Name(), format, &id.fence, &id.step)
		if err == nil && id.name(format) == entry.Name() { // Sscanf accepts a suffix such as ".bad"
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, checkpointID.compare)
	return ids, nil
}

func (d checkpointDir) latest() (id checkpointID, found bool, err error) {
	ids, err := d.list(completeName)
	if len(ids) == 0 {
		return id, false, err
	}
	return ids[len(ids)-1], true, nil
}

// create adds or replaces a checkpoint with the contents from write. After a crash or a power failure at any
// point, the checkpoint is either complete or as it was before.
func (d checkpointDir) create(id checkpointID, write func(*os.File) error) error {
	if err := os.MkdirAll(string(d), 0o777); err != nil {
		return err
	}
	f, err := os.Create(d.pathAs(partialName, id))
	if err != nil {
		return err
	}

	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = os.Rename(f.Name(), d.path(id))
	}
	if err != nil {
		_ = os.Remove(f.Name()) // otherwise the next writer does
		return err
	}
	return syncDir(string(d))
}

// reject renames the checkpoints of one step, with the fencing numbers from first to last, so that no job resumes from
// them. It does not delete them, because the user may prefer one to the loss of its steps. It deletes those that were
// rejected earlier, or each restart would add a file.
func (d checkpointDir) reject(first, last checkpointID) error {
	ids, err := d.list(completeName)
	if err != nil {
		return err
	}

	for _, id := range ids {
		if id.step != last.step || id.fence < first.fence || id.fence > last.fence {
			continue
		}

		err := os.Rename(d.path(id), d.pathAs(rejectedName, id))
		if err == nil {
			err = syncDir(string(d))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // the other ranks are renaming it too
			return err
		}
	}

	_ = d.removeBefore(first, rejectedName, 0) // they only take up room
	return nil
}

// syncDir makes the new entries of a directory durable, where the file system offers a way.
func syncDir(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}

	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	err = f.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// keptCheckpoints is the number of checkpoints that a directory has between writes.
const keptCheckpoints = 2

// deleteLeftovers frees the room that the coming checkpoint own needs. A killed writer leaves a partial file or, if
// it has not got to prune, one checkpoint too many.
func (d checkpointDir) deleteLeftovers(own checkpointID) error {
	return errors.Join(d.removeBefore(own, partialName, 0), d.removeBefore(own, completeName, keptCheckpoints))
}

// prune deletes the checkpoints that the new checkpoint own has displaced.
func (d checkpointDir) prune(own checkpointID) error {
	return d.removeBefore(own, completeName, keptCheckpoints-1)
}

// removeBefore deletes the files with the given format that precede own, except for the latest keep. It never
// touches a later file, because the caller may have been superseded.
func (d checkpointDir) removeBefore(own checkpointID, format string, keep int) error {
	ids, err := d.list(format)
	if err != nil {
		return err
	}

	earlier, _ := slices.BinarySearchFunc(ids, own, checkpointID.compare)
	var errs []error
	for _, id := range ids[:max(earlier-keep, 0)] {
		err := os.Remove(d.pathAs(format, id))
		if !errors.Is(err, fs.ErrNotExist) { // a superseded writer may be pruning too
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
