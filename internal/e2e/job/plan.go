package job

import "time"

// Plan is what the ranks of a job do. The zero Plan is five steps of a collective of a thousand elements.
type Plan struct {
	// Elements is the length of the buffer (default 1000).
	Elements int
	// Steps is the number of collectives (default 5). Endless ones go on until the job is told to stop.
	Steps int
	// Pause comes before each step.
	Pause time.Duration
	// Factor multiplies what the ranks contribute (default 1), so that the sums of two jobs differ.
	Factor int
	// Shared takes the buffer from the group, and never fills it again: each step leaves it as it is.
	Shared bool
	// Groups are formed one after the other (default 1), each of Together at the same time (default 1).
	Groups, Concurrent int
	// JoinTimeout, OpTimeout and PeerTimeout are those of the group.
	JoinTimeout, OpTimeout, PeerTimeout time.Duration
	// Delay is a pause of this rank before its third step.
	Delay time.Duration
	// Crash says that this rank ends before its third step, without a word.
	Crash bool
	// Watch is how long the rank uses its buffer after an error, to see whether others still write there.
	Watch time.Duration
	// Rejoin says that after an error the ranks join another group without the one that it names.
	Rejoin bool
	// Shrink says that after an error the ranks that are left go on in the group of them. Grow says that between steps
	// they let in those that come in the place of the dead.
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

// Kind is what an Event is about.
type Kind string

// What happens to a rank.
const (
	Joining     Kind = "joining"     // it is about to call Join
	Joined      Kind = "joined"      // it is in a group
	Running     Kind = "running"     // a step ended well; said a few times a second
	Failed      Kind = "failed"      // Join, a collective or Close returned an error
	WrongResult Kind = "wrong"       // a sum is wrong
	Watching    Kind = "watching"    // it uses its buffer after an error
	Overwritten Kind = "overwritten" // somebody else has written there
	Shrunk      Kind = "shrunk"      // it goes on without ranks that died
	Grown       Kind = "grown"       // newcomers are in
	Done        Kind = "done"        // it did all steps
)

// Event is something that happened to a rank.
type Event struct {
	Kind Kind      `json:"event"`
	Time time.Time `json:"time"`
	// Text is the error, or what else there is to say.
	Text string `json:"text,omitempty"`
	// FailedRank is the rank that an error names; -1 when it names none.
	FailedRank int `json:"culprit,omitempty"`
	// Step is how many collectives of the group the rank had done.
	Step int `json:"step,omitempty"`
	// Ranks is how many there are in the group.
	Ranks int `json:"ranks,omitempty"`
	// PID is the rank's own, as its host numbers it.
	PID int `json:"process"`
	// Elapsed is what the call took that the event is about.
	Elapsed time.Duration `json:"took,omitempty"`
}
