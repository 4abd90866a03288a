package job

import "time"

// Plan configures a rank's workload. The zero value runs five AllReduce steps on 1000 elements.
type Plan struct {
	// Elements is the length of the buffer (default 1000).
	Elements int
	// Steps is the number of collectives (default 5). Use Endless to run until Job.Stop.
	Steps int
	// Pause is the time to sleep before each step.
	Pause time.Duration
	// Factor scales the inputs (default 1), so that the results of two jobs differ.
	Factor int
	// Shared uses a buffer from allreduce.Alloc, which is filled only once.
	Shared bool
	// Groups is the number of sequential rounds, and Concurrent is the number of groups open in
	// each round. Both default to 1.
	Groups, Concurrent int
	// These timeouts are copied to allreduce.Config.
	JoinTimeout, OpTimeout, PeerTimeout time.Duration
	// Delay is an additional sleep before the third step.
	Delay time.Duration
	// Crash makes the rank kill itself before the third step.
	Crash bool
	// Watch is how long the rank checks its buffer for writes by other ranks after an error.
	Watch time.Duration
	// Rejoin makes the ranks join a new group without the failed rank after an error.
	Rejoin bool
	// Shrink makes the survivors call Group.Shrink after an error and continue. Grow makes the
	// ranks call Group.Grow between steps to admit replacements.
	Shrink, Grow bool
}

// Endless is a number of steps that no job reaches.
const Endless = 1 << 40

func (p Plan) withDefaults() Plan {
	for v, def := range map[*int]int{&p.Elements: 1000, &p.Steps: 5, &p.Factor: 1, &p.Groups: 1, &p.Concurrent: 1} {
		if *v == 0 {
			*v = def
		}
	}
	return p
}

// Kind is the type of an Event.
type Kind string

// Event kinds.
const (
	Joining     Kind = "joining"     // about to call Join
	Joined      Kind = "joined"      // Join succeeded
	Running     Kind = "running"     // a step succeeded; reported at most every 200 ms
	Failed      Kind = "failed"      // Join, a collective or Close returned an error
	WrongResult Kind = "wrong"       // a result failed verification
	Watching    Kind = "watching"    // Plan.Watch has started
	Overwritten Kind = "overwritten" // another rank wrote to the watched buffer
	Shrunk      Kind = "shrunk"      // Shrink succeeded
	Grown       Kind = "grown"       // Grow admitted new ranks
	Done        Kind = "done"        // all steps completed
)

// Event is a status report from a rank.
type Event struct {
	Kind Kind      `json:"event"`
	Time time.Time `json:"time"`
	// Text is the error message or other detail.
	Text string `json:"text,omitempty"`
	// FailedRank, in a Failed event, is the rank that the error identifies, or -1.
	FailedRank int `json:"failed_rank,omitempty"`
	// Step is the number of completed steps.
	Step int `json:"step,omitempty"`
	// Ranks is the size of the group.
	Ranks int `json:"ranks,omitempty"`
	// PID is the process ID in the host's PID namespace.
	PID int `json:"pid"`
	// Elapsed is the duration of the call that caused the event.
	Elapsed time.Duration `json:"elapsed,omitempty"`
}
