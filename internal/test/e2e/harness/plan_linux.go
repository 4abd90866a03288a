package harness

import (
	"cmp"
	"math"
	"time"
)

// Plan configures Train. The zero value runs five AllReduce steps on 1000 elements, and gives up at the
// first error.
type Plan struct {
	// Steps is the number of steps (default 5). The count restarts after a membership change.
	Steps int
	// Elements holds the lengths of successive steps, and repeats (default 1000).
	Elements []int
	// Pause is the time to sleep after each step.
	Pause time.Duration
	// Salt changes the inputs. A group that mixes the ranks of jobs with different salts gets wrong
	// results.
	Salt int
	// Shared uses a buffer from allreduce.Alloc. It is filled only once, so that the rank spends most
	// of its time in the collective. Job.Stop has no effect.
	Shared bool
	// Rounds is the number of times that the rank joins GroupsPerRound groups, trains with each and
	// closes them. Both default to 1.
	Rounds, GroupsPerRound int
	// WithoutRankZero makes the other ranks train in a subgroup, while rank 0 finishes at once and hands
	// the embedded store over to one of them.
	WithoutRankZero bool
	// InSubgroup runs the steps in a subgroup of all ranks. After a failure, the ranks still recover the parent,
	// and split the result again. It excludes Grow.
	InSubgroup bool
	// These timeouts are copied to allreduce.Config.
	JoinTimeout, OpTimeout, PeerTimeout time.Duration

	// HangInOpen, if positive, makes that call of the TCP driver's Open block forever, counting from 1. It
	// ignores its context, as a call into a broken device driver would.
	HangInOpen int
	// Delay is an additional sleep before the third step.
	Delay time.Duration
	// Crash makes the rank kill itself before the third step.
	Crash bool

	// ExitOnError makes the rank exit as soon as a step has failed, without closing its group.
	ExitOnError bool
	// Watch is how long the rank checks its buffer for writes by other ranks after a step has failed.
	Watch time.Duration
	// Rejoin makes the ranks join a new group without the failed rank after a step has failed.
	Rejoin bool
	// Shrink makes the ranks call Group.Recover or Group.Shrink instead; Rejoin takes precedence. With Agree, they often
	// call Group.Agree first.
	Shrink, Agree bool
	// Grow makes the ranks call Group.Grow after each step, to admit replacements.
	Grow bool
}

// Endless is a number of steps that no job reaches.
const Endless = math.MaxInt

func (p Plan) withDefaults() Plan {
	p.Steps = cmp.Or(p.Steps, 5)
	p.Rounds = cmp.Or(p.Rounds, 1)
	p.GroupsPerRound = cmp.Or(p.GroupsPerRound, 1)
	if len(p.Elements) == 0 {
		p.Elements = []int{1000}
	}
	return p
}
