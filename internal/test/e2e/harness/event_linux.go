package harness

import (
	"encoding/json"
	"strings"
	"time"
)

// Kind is the type of an Event. A worker that runs Train emits them in this order:
//
//	                 +--------- Shrunk <--- [Agreed] <---+
//	                 v                                   |
//	Joining ---> Joined ---> Stepped, Grown, ... ---> Failed ---> GaveUp or Evicted
//	                                  |
//	                                  +---> Done
//
// Join, Agree and Shrink can also fail, which ends the worker. With Plan.Rejoin, Failed leads back to
// Joining. Other workloads emit only the events of Worker.Join and Worker.Report, and a final one.
type Kind string

// Events of a running worker.
const (
	Joining     Kind = "joining"     // about to call Join
	Joined      Kind = "joined"      // Join succeeded
	Shrunk      Kind = "shrunk"      // Shrink succeeded
	Grown       Kind = "grown"       // Grow returned a new group
	Agreed      Kind = "agreed"      // Agree succeeded; it is called at most once per generation
	Stepped     Kind = "stepped"     // a step succeeded; see stepReportInterval
	Failed      Kind = "failed"      // a call returned an error
	WrongResult Kind = "wrong"       // a call succeeded, but its result failed verification
	Hanging     Kind = "hanging"     // Plan.HangInOpen has taken effect
	Stalled     Kind = "stalled"     // Rank.Stall has taken effect
	Watching    Kind = "watching"    // Plan.Watch has started
	Overwritten Kind = "overwritten" // another rank wrote to the watched buffer
	Reported    Kind = "reported"    // the workload called Worker.Report
)

// Final events. A worker emits one of them unless it crashes or is killed.
const (
	Done    Kind = "done"    // the workload completed, was told to stop or leave, or returned ErrFinished
	Evicted Kind = "evicted" // the workload returned ErrEvicted
	GaveUp  Kind = "gave up" // the workload returned another error
)

// An Event is a status report from a worker.
type Event struct {
	Kind Kind      `json:"event"` // must be the first field; see ParseEvent
	Time time.Time `json:"time"`
	// PID is the process ID in the host's PID namespace.
	PID int `json:"pid"`
	// Text is the error message or other detail.
	Text string `json:"text,omitempty"`
	// Generation is that of the group, in Joined, Shrunk, Grown, Agreed and Stepped.
	Generation int `json:"generation,omitempty"`

	// ID is the worker's member ID, Members holds the IDs of all ranks, Fence is the group's fencing
	// number, and Elapsed is the duration of the call. They are set in Joined, Shrunk and Grown.
	ID      string        `json:"id,omitempty"`
	Members []string      `json:"members,omitempty"`
	Fence   uint64        `json:"fence,omitempty"`
	Elapsed time.Duration `json:"elapsed,omitempty"`

	// FailedRank, in Failed, is the rank that the error identifies, or NoRank.
	FailedRank int `json:"failed_rank,omitempty"`
	// Flags, in Agreed, is the result of Agree.
	Flags uint64 `json:"flags,omitempty"`
	// Value, in Reported, is the argument of Worker.Report.
	Value json.RawMessage `json:"value,omitempty"`
}

// NoRank is the FailedRank of an error that identifies no rank.
const NoRank = -1

// ParseEvent decodes a line of a worker's output. It returns false for other lines, such as log messages.
func ParseEvent(line string) (Event, bool) {
	if !strings.HasPrefix(line, `{"event":`) {
		return Event{}, false
	}
	var e Event
	err := json.Unmarshal([]byte(line), &e)
	return e, err == nil
}

// FindEvents returns the events of the given kind in the output of one or more workers.
func FindEvents(output string, kind Kind) []Event {
	var events []Event
	for line := range strings.Lines(output) {
		e, ok := ParseEvent(line)
		if ok && e.Kind == kind {
			events = append(events, e)
		}
	}
	return events
}
