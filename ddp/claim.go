package ddp

// Two jobs may be given the same checkpoint directory by mistake. Fencing numbers decide between them while both
// run: the job that started later goes on, and the other one fails when it next wants to write.
//
// The later job wins because a requeued job must be able to take over from an old copy of itself that is
// still running. A lock on the directory would let a frozen copy block its successor.
//
// Fencing numbers do not suffice if a launcher restarts ranks. Suppose that job A has the fencing number 100,
// and that job B starts later with 200. All ranks of A are killed, and their replacements form a group with
// the number 300. B's checkpoints now look like those of an earlier launch, so A would resume from them and
// deliver B's model.
//
// The launcher's job ID stays the same over restarts. Each job therefore keeps a list of fencing numbers in the
// directory, under that ID. The list holds the number of the checkpoint that the job found at its first start,
// and the numbers of its own groups. A's list lacks 200, so its replacements know that B has written in the
// meantime.
//
// Telling the launcher not to restart a superseded job cannot replace the list. It misses a job that is
// killed before it notices the other job, and it works only with Ringo's launchers.

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"github.com/ringo-ccl/ringo/internal/control/env"
)

// claim returns [ErrSuperseded] if another job has taken over the checkpoint directory dir. latest is the fencing
// number of the latest checkpoint in dir, or 0 if there is none.
//
// The directory has been taken over if latest exceeds this job's fencing number. It has also been taken over if
// the launcher has restarted all ranks, and another job has written the checkpoint since their first start. To
// recognize that case, claim keeps empty files in dir/.ringo-jobs. It only logs a warning if it cannot create them.
func (j *Job) claim(dir string, latest uint64) error {
	if latest > j.fence() {
		return fmt.Errorf("%w: the latest checkpoint in %s has the fencing number %d, and this job has only %d; "+
			"stop the later job, or give each job its own directory; if a clock was ahead, lower the number in the names "+
			"of the files", ErrSuperseded, dir, latest, j.fence())
	}

	id := j.launchID()
	if id == "" { // without a launcher, each start is a new job
		return nil
	}
	list := fenceListOf(dir, id)

	// A job that is training loads nothing, so it may write over the checkpoints of an older job.
	if j.started() {
		j.addFences(list, j.fence())
		return nil
	}

	isRestart := !list.isEmpty()
	if isRestart && latest != 0 && !list.contains(latest) && !list.startsAfter(latest) {
		return fmt.Errorf("%w: the latest checkpoint in %s, with the fencing number %d, was written after job %q "+
			"first started, but not by that job; give each job its own directory or, to continue from that checkpoint, "+
			"remove %s", ErrSuperseded, dir, latest, id, list)
	}

	// Add latest first. The other ranks are running this code at the same time, and one that finds the list no
	// longer empty takes this for a restart. It would fail above unless latest is in the list.
	j.addFences(list, latest, j.fence())
	return nil
}

// launchID returns the job ID that the launcher has given to this process, or "".
func (j *Job) launchID() string {
	launch, err := launcherGroupOf(&j.cfg.Group).Launch(env.Get)
	if err != nil { // Join has read the same variables
		return ""
	}
	return launch.Job
}

// addFences adds to list in the given order. A failure is no error, because a program may resume from a read-only
// directory, and one that cannot write its checkpoints learns that anyway.
func (j *Job) addFences(list fenceList, fences ...uint64) {
	for _, fence := range fences {
		if err := list.add(fence); err != nil {
			j.logger().Warn("cannot record this job in the checkpoint directory, so a restart may not recognize "+
				"which job has written a checkpoint", "cause", err)
			return
		}
	}
}

// A fenceList holds the fencing numbers of the checkpoints from which one job may resume. It is the path of a
// directory with an empty file for each number, so that ranks can add to it at the same time, and may be killed
// at any point.
type fenceList string

// fenceListOf returns the list of a job. A job ID may contain any character, so the path has a hash of it.
func fenceListOf(dir, jobID string) fenceList {
	hash := sha256.Sum256([]byte(jobID))
	return fenceList(filepath.Join(dir, ".ringo-jobs", hex.EncodeToString(hash[:8])))
}

func (l fenceList) path(fence uint64) string {
	return filepath.Join(string(l), strconv.FormatUint(fence, 10))
}

// isEmpty also reports true if the list cannot be read.
func (l fenceList) isEmpty() bool {
	entries, _ := os.ReadDir(string(l))
	return len(entries) == 0
}

func (l fenceList) contains(fence uint64) bool {
	_, err := os.Stat(l.path(fence))
	return err == nil
}

// startsAfter reports whether fence is below all numbers in l. A checkpoint with such a number is older than
// the one that the job found at its first start, so no other job has written it since. It becomes the latest if
// a user removes the newer ones, for example because they are damaged.
func (l fenceList) startsAfter(fence uint64) bool {
	entries, err := os.ReadDir(string(l))
	for _, entry := range entries {
		if listed, err := strconv.ParseUint(entry.Name(), 10, 64); err == nil && listed <= fence {
			return false
		}
	}
	return err == nil
}

// add returns once the number would survive a loss of power, like the checkpoint that follows it.
func (l fenceList) add(fence uint64) error {
	if l.contains(fence) {
		return nil
	}
	if err := os.MkdirAll(string(l), 0o777); err != nil {
		return err
	}
	if err := os.WriteFile(l.path(fence), nil, 0o666); err != nil {
		return err
	}
	return syncDir(string(l))
}
