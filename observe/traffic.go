package observe

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Traffic counts the operations that a process has completed in one group. Groups with the same name and the
// same members share one Traffic. A loop that creates and closes such a group again and again thus adds to
// one Traffic.
type Traffic struct {
	// Group, Rank, Size and LaunchRanks are as in [Group].
	Group       string `json:"group"`
	Rank        int    `json:"rank"`
	Size        int    `json:"size"`
	LaunchRanks []int  `json:"launch_ranks,omitempty"`
	// Dimension is set if the group belongs to a mesh.
	Dimension *Dimension `json:"dimension,omitempty"`
	// Tallies is ordered by Bytes, the most first.
	Tallies []Tally `json:"tallies,omitempty"`
	// Overlapped and Window describe how much communication the program could hide behind computing. Overlapped
	// is the total size of the started collectives and receives for which the program computed between starting
	// them and calling Work.Wait. Window is the total time of that computing. Neither depends on how long the
	// operations took. Both ignore operations of less than 64 KiB, and those of less than 1/64 of the size of
	// the largest.
	Overlapped int64         `json:"overlapped,omitempty"`
	Window     time.Duration `json:"window,omitempty"`
}

// A Dimension describes one axis of an allreduce.Mesh.
type Dimension struct {
	// Index is the position of the dimension among the Count dimensions of its mesh.
	Index int `json:"index"`
	Count int `json:"count"`
	// Pattern and Bytes are those of the placement.Dimension.
	Pattern int     `json:"pattern,omitempty"`
	Bytes   float64 `json:"bytes,omitempty"`
}

// The names of the tallies for Barrier and AllToAllV, which are counted apart from the collectives that
// implement them.
const (
	Barrier   = "barrier"
	AllToAllV = "alltoallv"
)

// A Tally counts the calls of one operation whose sizes are in the same class. If calls follow each other
// quickly, they are added in batches, so the latest ones may be missing until the group is closed.
type Tally struct {
	// Name is that of a collective, such as "allreduce", or Barrier, AllToAllV, Send or Recv.
	Name string `json:"name"`
	// Class is 0 below 4 KiB, 1 below 128 KiB, and otherwise 2. It is always 0 for AllToAllV.
	Class int `json:"class,omitempty"`
	// These fields apply to sends and receives. Peer is the other rank. Concurrent is set if the latest call was
	// nonblocking or part of a batch. Eager is set if the latest call did not have to wait for the peer's
	// matching call.
	Peer       int  `json:"peer,omitempty"`
	Concurrent bool `json:"concurrent,omitempty"`
	Eager      bool `json:"eager,omitempty"`
	// Calls and Bytes are totals. Bytes counts the larger buffer of each call, which for Gather and Scatter is
	// that of the root.
	Calls int64 `json:"calls"`
	Bytes int64 `json:"bytes"`
	// Sent and Received hold the total bytes of an AllToAllV by rank.
	Sent     []int64 `json:"sent,omitempty"`
	Received []int64 `json:"received,omitempty"`
	// Steady covers most of the calls, but not the first and the last few, which may belong to the start or the
	// end of the program.
	Steady Interval `json:"steady,omitzero"`
}

// An Interval extends from the end of one call of a [Tally] to the end of a later one.
type Interval struct {
	Start Time `json:"start"`
	End   Time `json:"end"`
	// Calls, Bytes and Running are sums over the calls that ended after Start and no later than End. For
	// collectives, Running is the duration of those that were timed. For messages, it is the time that they took
	// after both sides had made their calls.
	Calls   int64         `json:"calls"`
	Bytes   int64         `json:"bytes"`
	Running time.Duration `json:"running,omitempty"`
	// Computing is as in [Totals]. AllBytes is the increase of Bytes in all tallies of the process.
	Computing time.Duration `json:"computing"`
	AllBytes  int64         `json:"all_bytes"`
}

// Duration returns the length of i.
func (i *Interval) Duration() time.Duration { return i.End.Sub(i.Start) }

// validate checks the values that readers use as indexes or sizes.
func (t *Traffic) validate() error {
	isRank := func(rank int) bool { return rank >= 0 && rank < t.Size }
	isPerRank := func(n int) bool { return n == 0 || n == t.Size }
	isNegative := func(n int64) bool { return n < 0 }

	d := t.Dimension
	switch {
	case t.Size > maxSize || !isRank(t.Rank) || !isPerRank(len(t.LaunchRanks)):
		return fmt.Errorf("the account has rank %d of %d, with %d launch ranks", t.Rank, t.Size, len(t.LaunchRanks))
	case d != nil && (d.Index < 0 || d.Index >= d.Count):
		return fmt.Errorf("the account has dimension %d of %d", d.Index, d.Count)
	case t.Overlapped < 0 || t.Window < 0:
		return errors.New("the account has a negative overlap")
	}

	for _, tally := range t.Tallies {
		s := &tally.Steady
		counts := []int64{tally.Calls, tally.Bytes, s.Calls, s.Bytes, s.AllBytes, int64(s.Running), int64(s.Computing), int64(s.Duration())}
		negative := slices.ContainsFunc(slices.Concat(counts, tally.Sent, tally.Received), isNegative)
		if negative || !isRank(tally.Peer) || !isPerRank(len(tally.Sent)) || !isPerRank(len(tally.Received)) {
			return fmt.Errorf("invalid tally %+v in the account", tally)
		}
	}
	return nil
}
