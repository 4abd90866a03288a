// Package notify defines the file in which a process tells its launcher what part it has in the job.
//
// Exit statuses alone do not show whether a job that replaces ranks has succeeded. An unused spare
// exits with 0 even if all members have failed, and a member that the others have replaced exits with
// an error even if they finish. The job has succeeded if all members of one generation exit with 0.
//
// A process may have several groups, but its file reports the membership of only one. That group "speaks for the
// job". It is normally the launcher's group. Some programs join the launcher's group late or never, and use a
// "named group": another group with the launcher's ranks, such as one with a Config.Name. Until the process has
// joined the launcher's group, its first named group speaks for the job. Once that group is closed, the next named
// group that the process joins takes its place.
//
// When the members of the last group have finished, the launcher stops the processes that the group has lost. A
// named group may be only a side group, however. If the process has further groups, a rank that the named group
// has lost may still be doing useful work in them, so the launcher must leave that rank alone.
//
// # Format
//
// A launcher sets RINGO_NOTIFY_FILE to a new file for each process. The process appends these lines to it.
// Launch scripts such as deploy/slurm/train.sh depend on the format.
//
//   - member ID GENERATION SIZE: Join, Shrink or Grow has returned this group. The job has succeeded once SIZE
//     processes have exited with 0 and have this same line as their last member line.
//   - group "NAME": the next lines are about the named group NAME.
//   - closed: the process has closed the named group, so another group may take its place.
//   - shared: the named group is not the only group of the process. Ignore its lost lines, because
//     those ranks may still be working in the other group.
//   - lost RANK: the process with that launch rank has failed and not returned, so do not wait for it to exit.
//     These lines precede a member line.
//   - awaited RANK: a timeout has aborted a group of the process, and named that launch rank as the straggler.
//     This line precedes a member line. A receive that is withdrawn at its deadline aborts nothing, and is not
//     reported.
//   - finished: Join has returned ErrFinished, because the job has ended without needing this process. Ignore its
//     exit status, and do not restart it.
//   - refused: the process differs from the running job, as in its settings, or another job has taken over its
//     checkpoints. Restarting this process alone would fail in the same way, so restart it only together with
//     all ranks.
//
// The file of "ringo run" has further lines, which [Waits] and [Evictions] describe.
package notify

import (
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"
)

// Variable is the environment variable that names the file. Each process needs its own.
const Variable = "RINGO_NOTIFY_FILE"

// State is the part that a process has in its job. The zero State means that it has reported nothing.
type State struct {
	Group    Group // the latest group of which it has been a member
	Lost     []int // the launch ranks that had failed by then, and had not returned
	Finished bool  // the job finished before the process could become a member
	// Refused means that the process tried to join a running job, but differs from it or cannot take its state.
	// A replacement would be refused too, so the launcher should not restart this process alone.
	Refused bool
	// Awaited is the launch rank of the straggler that a timeout has named in any group of the process.
	// It is nil if no timeout has named one, or if the process has recovered from it.
	Awaited *int
	// GroupName is "" if the state is that of the launcher's group. Otherwise it identifies the named
	// group that speaks for the job.
	GroupName string
	// Waits and Evictions are results of Parse. Append ignores them.
	Waits     Waits
	Evictions Evictions
}

// IsMember reports whether the process is or was a member of a group.
func (s State) IsMember() bool { return s.Group.Size > 0 }

// Group identifies one generation of a job's group. It is the same on all members.
type Group struct {
	ID               uint64
	Generation, Size int
}

const (
	groupFormat   = "group %q\n"
	memberFormat  = "member %x %d %d\n"
	lostFormat    = "lost %d\n"
	awaitedFormat = "awaited %d\n"
	finishedLine  = "finished\n"
	refusedLine   = "refused\n"
	closedLine    = "closed\n"
	sharedLine    = "shared\n"
)

// appendMu keeps other groups from writing between a read and the write that depends on it.
var appendMu sync.Mutex

// Append adds s to the file at path, which it creates if necessary. If s is the state of a named group and
// another group speaks for the job, Append only records that the process has a further group, as Share does.
// It reads from the file which group speaks for the job. A variable in memory would not do, because child
// processes inherit the path and write to the same file.
func Append(path string, s State) error {
	appendMu.Lock()
	defer appendMu.Unlock()

	var lines []byte
	if s.GroupName != "" {
		f, err := read(path)
		if err != nil {
			return err
		}
		if !f.admits(s.GroupName) {
			return f.share(path)
		}
		lines = fmt.Appendf(lines, groupFormat, s.GroupName)
	}
	for _, rank := range s.Lost {
		lines = fmt.Appendf(lines, lostFormat, rank)
	}
	if s.Awaited != nil {
		lines = fmt.Appendf(lines, awaitedFormat, *s.Awaited)
	}
	if s.Finished {
		lines = append(lines, finishedLine...)
	} else {
		lines = fmt.Appendf(lines, memberFormat, s.Group.ID, s.Group.Generation, s.Group.Size)
	}

	return appendLines(path, lines)
}

// Refuse sets Refused in the state of the file at path, unless a group with another name speaks for the job.
func Refuse(path, groupName string) error {
	appendMu.Lock()
	defer appendMu.Unlock()

	if groupName != "" {
		f, err := read(path)
		if err != nil || !f.admits(groupName) {
			return err
		}
	}
	return appendLines(path, []byte(refusedLine))
}

// Release records that the named group is closed, if it speaks for the job.
func Release(path, groupName string) error {
	appendMu.Lock()
	defer appendMu.Unlock()

	f, err := read(path)
	if err != nil || f.last.GroupName != groupName {
		return err
	}
	return appendLines(path, []byte(closedLine))
}

// Share records that the process has a group that does not speak for the job. The named group may then be only a
// side group, and a rank that it has lost may still be working in the other group. Parse therefore omits the
// lost and evicted ranks of a named group from then on, so that the launcher does not stop them.
func Share(path string) error {
	appendMu.Lock()
	defer appendMu.Unlock()

	f, err := read(path)
	if err != nil {
		return err
	}
	return f.share(path)
}

func appendLines(path string, lines []byte) error {
	f, err := open(path)
	if err != nil {
		return err
	}
	_, err = f.Write(lines)
	return errors.Join(err, f.Close())
}

// Parse returns the last state in the text of a file, or the zero State if there is none.
func Parse(text []byte) State {
	f := parse(text)
	if f.shared && f.last.GroupName != "" {
		f.last.Lost = nil
		f.last.Evictions.Evicted = nil
	}
	return f.last
}

// A file is the content of a process's file.
type file struct {
	last   State
	closed bool // the group of last is closed
	shared bool
}

// hasJobsGroup reports whether the launcher's own group has reported.
func (f file) hasJobsGroup() bool {
	return f.last.GroupName == "" && (f.last.IsMember() || f.last.Finished)
}

// admits reports whether the named group may speak for the job.
func (f file) admits(groupName string) bool {
	anotherIsOpen := f.last.IsMember() && !f.closed && f.last.GroupName != groupName
	return !f.hasJobsGroup() && !anotherIsOpen
}

// share implements Share. The caller holds appendMu.
func (f file) share(path string) error {
	if f.shared || f.hasJobsGroup() {
		return nil
	}
	return appendLines(path, []byte(sharedLine))
}

func read(path string) (file, error) {
	f, err := open(path)
	if err != nil {
		return file{}, err
	}
	defer f.Close()

	// An inherited descriptor shares its offset with other processes, so the read must not depend on the offset.
	text, err := io.ReadAll(io.NewSectionReader(f, 0, math.MaxInt64))
	return parse(text), err
}

func parse(text []byte) file {
	var f file
	var next State // from the lines that precede a member line
	var waits Waits
	evictions := newEvictionLog()
	for line := range strings.Lines(string(text)) {
		var rank int
		var g Group
		switch {
		case !strings.HasSuffix(line, "\n"): // the process is still writing the line
		case evictions.apply(line):
		case waits.apply(line):
		case line == finishedLine:
			f.last = State{Finished: true, GroupName: next.GroupName}
			next = State{}
		case line == refusedLine:
			f.last.Refused = true
		case line == closedLine:
			f.closed = true
		case line == sharedLine:
			f.shared = true
			waits.Needed = nil // the program has gone on with another group
		case scan(line, groupFormat, &next.GroupName):
		case scan(line, lostFormat, &rank):
			next.Lost = append(next.Lost, rank)
		case scan(line, awaitedFormat, &rank):
			next.Awaited = &rank
		case scan(line, memberFormat, &g.ID, &g.Generation, &g.Size):
			f.last = next
			f.last.Group = g
			f.closed = false
			next = State{}
			waits.Needed = nil
		}
	}

	f.last.Waits = waits
	f.last.Evictions = evictions.of(f.last.GroupName)
	return f
}

// scan reports whether line has the given format, and stores its fields in values.
func scan(line, format string, values ...any) bool {
	_, err := fmt.Sscanf(line, format, values...)
	return err == nil
}
