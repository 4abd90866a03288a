// Package adapter has the operations on a ddp.Job that only adapters for training runtimes need, such as ddp/gomlx and
// ddp/gorgonia. Training programs do not need it. [Of] returns the operations for a job.
//
// An adapter that runs a whole step itself has this loop, without the checks of errors:
//
//	control := adapter.Of(job)
//	for job.Step() < steps {
//		err = job.Next(ctx, state) // admits ranks, and gives them the state
//		err = control.Exchange(ctx, note, func(r adapter.Round) error {
//			return sumGradients(r.Group()) // runs again if a rank fails
//		})
//		update(state)
//		job.EndStep()
//	}
//
// Only package ddp implements the interfaces of this package, so a release may add methods to them.
package adapter

import (
	"context"
	"log/slog"

	"github.com/ringo-ccl/ringo/allreduce"
)

// Of returns the Control of a *ddp.Job.
func Of(job interface{ control() Control }) Control { return job.control() }

// A Handle holds a Control, and has no exported fields or methods. A ddp.Job embeds one, which makes it an
// argument for [Of] without adding to its API.
type Handle struct{ c Control }

// NewHandle returns a Handle that holds c. It is for package ddp.
func NewHandle(c Control) Handle { return Handle{c} }

func (h Handle) control() Control { return h.c }

// A Control extends one ddp.Job, and follows the rules for the methods of that type. Only RequestSave may be called
// concurrently with other methods.
type Control interface {
	// Logger returns the logger of the job's Config.Group, or else the default logger.
	Logger() *slog.Logger

	// Started reports whether this rank has the job's state, which it gets in its first Job.Next.
	Started() bool

	// Admissions returns how often the job has passed its state to joining ranks. After Job.Next, it is
	// the same on all ranks. Ranks that join together count once.
	Admissions() int

	// Scheduled reports whether a scheduler has started the job, and so whether Job.ReportLoss has an effect.
	Scheduled() bool

	// SetStep sets the number of completed steps, for adapters that load their runtime's checkpoints instead of
	// calling Job.Resume. Call it before the first Job.Next, which copies the step and the state of the most
	// advanced rank to the others.
	SetStep(step int) error

	// FailAfterClose makes Job.Next fail with cause once another rank has called Job.Close. It is for programs
	// in which one rank's Close means that training is over. By default, the other ranks continue without that
	// rank. All ranks must call FailAfterClose, or none.
	//
	// Two kinds of Close do not have this effect: that of a rank that has called Job.Leave, and that of a rank
	// that joined later than the most senior one.
	FailAfterClose(cause error)

	// Exchange is like Job.Do, for adapters that run a whole step in f and then call Job.EndStep. f gets
	// the notes of all ranks. They travel in the exchange that begins every call, so they cost no collective.
	Exchange(ctx context.Context, own Note, f func(Round) error) error

	// Fence returns the fencing number of the job's current group, for the names of checkpoints; see
	// [allreduce.Group.Fence]. It is 0 on a spare that has yet to join.
	//
	// The number grows whenever the job's ranks change or the job is launched again. A rank that was evicted during
	// Job.Save, or an older copy of a requeued job, may still be writing. Its files have a lower number, so they are
	// not taken for later than those of the current ranks.
	Fence() uint64

	// Claim returns ddp.ErrSuperseded if another job has taken over the checkpoint directory dir. It is for adapters
	// that write their runtime's checkpoints, since Job.Resume and Job.Checkpoint make this check themselves. latest
	// is the Fence with which the latest checkpoint in dir was written, or 0 if there is none.
	//
	// Call Claim when resuming from that checkpoint, and before writing each new one. It does not communicate. Return
	// its error from the function of Job.Save, or pass it to Job.Abort on all ranks.
	Claim(dir string, latest uint64) error

	// RequestSave makes SaveRequested true on all ranks after the same call of Job.Next. One rank's
	// call is enough. Use it for timers, which fire at a different step on each rank.
	RequestSave()

	// SaveRequested reports whether any rank has called RequestSave. The result is the same on all
	// ranks. It becomes true only in Job.Next, and false only in Job.Save, even if writing fails.
	SaveRequested() bool

	// VerifyCheckpoint checks that the state of the latest Job.Next has not changed since Job.Checkpoint, and
	// otherwise fails as Next would. It is for adapters whose programs call Checkpoint after Next. All ranks must call
	// it, before the update. It does nothing if the latest checkpoint has already been verified.
	VerifyCheckpoint(ctx context.Context) error
}

// A Note is a small message from each rank to all others; see [Control.Exchange].
type Note [8]uint64

// A Round is one attempt of [Control.Exchange], and is valid only during its callback. Its ranks are those
// of Group. If they pass the same arguments, they get the same answers about seniority; see ddp.Job.
type Round interface {
	// Group returns the group for the collectives of this attempt.
	Group() *allreduce.Group

	// Note returns the note of a rank.
	Note(rank int) Note

	// LaunchRank returns the launch rank of a rank, by which errors should identify it.
	LaunchRank(rank int) int

	// Senior returns the most senior rank, which is also the source of Job.Sync.
	Senior() int

	// SeniorAmong returns the most senior of the eligible ranks, or -1 if there are none.
	SeniorAmong(eligible func(rank int) bool) int

	// IsJunior reports whether rank joined the job later than reference.
	IsJunior(rank, reference int) bool

	// Require returns nil if no rank differs from reference. All ranks must call it, and their callbacks
	// must return its error.
	//
	// A rank that differs fails with the result of describe. If all such ranks are junior to reference,
	// Exchange repeats the callback without them. Otherwise none is known to be right, and all fail.
	Require(reference int, differs func(rank int) bool, describe func(rank int) error) error
}
