package notify

import (
	"fmt"
	"slices"
)

// Waits tells "ringo run" which other ranks a process depends on. An exit with status 0 is normally a success, and
// only these reports show that it has come too early.
//
// The reports use the following lines. They are written only under "ringo run", because a launch script takes
// the last line for the state of the process.
//
//	joining COUNT   Join has begun to wait for the launch ranks below COUNT
//	changing SIZE   the process has begun to wait for a new group of at least SIZE members
//	returned        one of these waits has ended
//	needed RANK     a call has failed because that launch rank had left, was lost or had not come to Join
//	recovered       a later call has succeeded, so the program can do without the needed ranks
type Waits struct {
	Joining int   // the COUNT of a running call of Join, or 0
	MinSize int   // the SIZE for which the process is waiting, or 0
	Needed  []int // since the process last recovered or entered a group
}

const (
	joiningFormat  = "joining %d\n"
	changingFormat = "changing %d\n"
	neededFormat   = "needed %d\n"
	returnedLine   = "returned\n"
	recoveredLine  = "recovered\n"
)

// AcceptsWaits reports whether the functions below may be called with path. The file must be that of "ringo
// run", and launchRank, the rank that the process has in its group, must be the one that "ringo run" has
// assigned. If a wrapper has renumbered the ranks, the reports would make the launcher blame the wrong
// process.
func AcceptsWaits(path string, launchRank int) bool {
	h, found := handleOf(path)
	return found && h.Rank == launchRank
}

// BeginJoin records that the process waits for the first count launch ranks, until it calls EndWait.
func BeginJoin(path string, count int) error {
	return appendLines(path, fmt.Appendf(nil, joiningFormat, count))
}

// BeginChange records that the process waits for a group of at least minSize members, until it calls EndWait.
func BeginChange(path string, minSize int) error {
	return appendLines(path, fmt.Appendf(nil, changingFormat, minSize))
}

// EndWait undoes BeginJoin or BeginChange.
func EndWait(path string) error { return appendLines(path, []byte(returnedLine)) }

// Need adds launch ranks to Waits.Needed.
func Need(path string, ranks ...int) error {
	var lines []byte
	for _, rank := range ranks {
		lines = fmt.Appendf(lines, neededFormat, rank)
	}
	return appendLines(path, lines)
}

// Recover empties Waits.Needed.
func Recover(path string) error { return appendLines(path, []byte(recoveredLine)) }

// apply updates w and reports true if line is one of those that Waits describes.
//
// If a process has several waits at once, the first that ends clears them all. The launcher then merely leaves
// the others to their timeouts.
func (w *Waits) apply(line string) bool {
	var n int
	switch {
	case line == returnedLine:
		w.Joining = 0
		w.MinSize = 0
	case line == recoveredLine:
		w.Needed = nil
	case scan(line, joiningFormat, &n):
		w.Joining = n
	case scan(line, changingFormat, &n):
		w.MinSize = n
	case scan(line, neededFormat, &n):
		if !slices.Contains(w.Needed, n) {
			w.Needed = append(w.Needed, n)
		}
	default:
		return false
	}
	return true
}
