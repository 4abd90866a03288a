package gomlx

// A program without a train.Loop calls Next at the start of each iteration, and then TrainStep any number of times.
// When such a program resumes, it runs from its start and enters its loop at the top. It cannot continue between two
// steps of an iteration. The job therefore stops and admits ranks only in Next, and calls.go follows only the calls of
// Next, and not the steps between them.
//
// The adapter cannot infer the start of an iteration from the counters and the order of the trainers. Such a
// guess is wrong for nested loops, and could replace the only checkpoint with one that no launch can use.
//
// Next does not require that a declared value has changed since the previous Next. That would catch a program
// that has forgotten to declare the index of its batch, but a correct program that selects its batches by the
// global step makes the same calls. Comparing the batches after a restart would reject programs with random
// augmentation, or with data that repeats.
//
// A counter is a declared integer, boolean or string, or a map of them. The program has counted an iteration once any
// counter differs from its value at the iteration's Next.

import (
	"errors"
	"maps"
)

// Next starts an iteration of a loop over [Backend.TrainStep]. All ranks call it, and not from a hook:
//
//	for progress.Iteration < iterations {
//		if err := backend.Next(); err != nil {
//			return err
//		}
//		// Select the batches, and call TrainStep any number of times.
//		progress.Iteration++
//	}
//
// The job stops and admits ranks only in Next, so keep iterations short. A program that resumes continues there, so
// the values that it has passed to [Backend.Resume], or the trainer's global step, must lead it to that iteration.
// In a loop over epochs and batches, either declare both counters, or call Next only once for each epoch.
// While a trainer is accumulating gradients, stops and admissions wait for the Next that follows its update.
//
// Call [Backend.Save] at the end of an iteration, after updating the declared values. An iteration may also run
// a train.Loop, before it changes any declared counter. The job does not stop within such a run.
//
// To continue with a train.Loop after the last iteration, call Save first. The job can then stop within the runs that
// follow, and the program may not call Next again. Without that Save, a run returns allreduce.ErrInvalid unless it
// is a part of an iteration.
//
// Next returns the errors of [ddp.Job.Next], and [ddp.ErrStopped] only after it has written a checkpoint. It returns
// allreduce.ErrMismatch if the job was interrupted in a run, or if the program has changed a declared value on its
// way from Resume. It returns allreduce.ErrInvalid if the declared state has changed since the Save that ended the
// previous iteration. In a program that does not call Resume, Next does nothing, and each TrainStep is an iteration.
func (b *Backend) Next() error {
	if len(loopMethods()) > 0 {
		return invalidf("Next: a hook has called it, but the steps of a hook belong to its run; remove the call")
	}
	if err := b.checkCanTrain(); err != nil || !b.state.declared {
		return err
	}

	c := &b.calls
	if b.state.position.LoopEnded {
		return c.rejectNext()
	}

	c.forgetIdleTrainers()
	continues, err := c.begin(nil, call{Kind: nextCall})
	if err == nil && continues {
		err = c.arrive(nil)
	}
	if err != nil {
		return err
	}

	if !b.saves.isAccumulating() {
		b.state.forgetTrainer()
		if err := b.nextIfDue(); err != nil {
			return err
		}
	}

	// Only endStep resets stepBegun otherwise. If this iteration takes no step, the following Next must still call
	// Job.Next.
	b.stepBegun = false
	return c.startIteration()
}

// An iteration is what the program does after a call of Next. It lasts until the following Next, or until the program
// starts a run that includesRun does not include.
type iteration struct {
	// These describe the declared values at the start; see values.checksum and values.counters.
	checksum uint32
	counters uint64

	// stores describes the declared stores at the start. It takes a pass over all variables, so it is set only in the first
	// iteration after a checkpoint was loaded. That is the one iteration that the job may be running for a second time.
	stores storeChecksums

	start      int // the job's step at its Next
	hasTrained bool
	isSaved    bool // the program has called Save for the state, and has not trained since
}

// startIteration records the iteration that a successful Next has started.
func (c *calls) startIteration() (err error) {
	c.iteration = &iteration{checksum: c.checksum, counters: c.counters, start: c.backend.job.Step()}

	// The program is about to leave this Next, so the position no longer names it. The exception is a Next at which no
	// program can resume. A Save just after that Next writes the same state, so its checkpoint needs the same obstacle.
	if p := &c.backend.state.position; p.Call.Obstacle == "" {
		p.Call = call{}
	}

	if c.count == 1 && c.backend.saves.hasState {
		if c.iteration.stores, err = c.backend.state.checksumStores(); err != nil {
			return c.backend.leave(err)
		}
	}
	return nil
}

// isInUncountedIteration reports whether an iteration has started, and no declared counter has changed since.
func (c *calls) isInUncountedIteration() bool {
	return c.iteration != nil && c.iteration.counters == c.backend.state.values.counters()
}

// includesRun reports whether a run that starts now is a part of the iteration, like the steps of TrainStep.
//
// While the counters have the values that they had at Next, they would lead a program that resumes to that Next, and
// not to the run. The job must then not stop or admit ranks within the run.
//
// A loop that does not count its iterations finds its place by the trainer's global step. The iteration has already
// advanced that step, so the run may be a new stage. See endLoop for the runs that are not included.
func (c *calls) includesRun() bool {
	s := &c.backend.state
	countsIterations := s.values.counters() != 0 && !s.position.ByGlobalStep
	return countsIterations && c.isInUncountedIteration()
}

// noteSave records that the program has called Save for the state. A Save in a hook does not count, because it comes
// in the middle of a run.
func (c *calls) noteSave() {
	if c.iteration != nil && len(loopMethods()) == 0 {
		c.iteration.isSaved = true
	}
}

// runRemedies ends the errors about a run that is neither a part of an iteration nor after the last one.
const runRemedies = "to make a run part of an iteration, call Next before it, count the iterations in a declared " +
	"integer, and change counters only at the end of the loop's body; to start a run after the last iteration, " +
	"call Backend.Save between the loop and the run, with the handler that was passed to Resume"

var errAmbiguousRun = invalidf("a run has started after Next, but no counter shows that it is part of that iteration, "+
	"so a restart might skip it; %s", runRemedies)

// endLoop precedes a run that starts during an iteration, but is not a part of it. When such a run starts, nothing
// shows which of these two programs is running:
//
//	for progress.Iteration < n {        for progress.Iteration < n {
//		backend.Next()                      backend.Next()
//		progress.Iteration++                progress.Iteration++
//		loop.RunSteps(data, 100)        }
//	}                                   loop.RunSteps(data, 100)
//
// On the right, the run is a new stage. It may last for days, so the job must be able to stop within it. On the left,
// a program that resumes enters the following iteration, and never reaches the interrupted run.
//
// The run is therefore an error, unless the program has just called Save. With Save, the program says that it can
// resume from here, so the run must be a new stage. The program on the left could call Save too, but it then goes on
// to another Next, which rejectNext turns into an error.
//
// Most programs save at the end of their loop anyway, whereas a method for ending the loop would add a call
// to all of them. The price is that a run between two loops must be an iteration of its own. Allowing another
// Next once a counter has changed would accept such a run. But it would also accept a body that counts its
// batches, saves, starts a run and then counts the iteration, and a restart would repeat a part of that body.
//
// If the run is in the body of the last iteration only, no Next follows it. That mistake shows only when a
// restart does not arrive at the run.
func (c *calls) endLoop() error {
	b := c.backend
	if !c.iteration.isSaved {
		return errAmbiguousRun
	}
	b.state.position.LoopEnded = true

	// If the run is in the loop's body after all, a restart from the checkpoint of Save would skip it without an error.
	// The job therefore writes another checkpoint, with LoopEnded, before the run's first step.
	if b.saves.betweenCalls {
		b.saves.supersedes = true
	}
	return nil
}

const nextAfterLoop = "the program has called Save, started a run, and then called Next again; " +
	"if the run is in the body of the loop, a restart would skip it; " + runRemedies

// rejectNext leaves the job, because the program has called Next after endLoop.
func (c *calls) rejectNext() error {
	b := c.backend

	// If this is the process's first call, it has loaded LoopEnded, so the latest checkpoint is already safe. Otherwise
	// an obstacle may have deferred the checkpoint that endLoop has asked for.
	if c.count == 0 || b.saves.state.Handler == nil {
		return b.leave(invalidf("%s", nextAfterLoop))
	}
	return c.retractCheckpoint(nextAfterLoop)
}

var errWithoutNext = invalidf("TrainStep: the program has called Resume, but has not started an iteration; " +
	"call Backend.Next at the top of the loop over TrainStep; if the iteration also runs a train.Loop, " +
	"count the iteration in a declared integer, and change no counter before that run")

const savedWithinIteration = "the program has called Save within an iteration, whose first part a restart would " +
	"repeat; call Save after the iteration's last step or run, or call Next more often and count those calls in a declared integer"

// continueIteration precedes each TrainStep of a program that has called Resume, and each run within an iteration.
func (c *calls) continueIteration() error {
	b, it := c.backend, c.iteration
	if it == nil {
		return b.leave(errWithoutNext)
	}

	// If the program has called Save since Next, a restart from that checkpoint would begin this iteration again. That
	// is correct only if the iteration had neither trained nor changed the declared state before the Save.
	storesChanged := it.stores != nil && b.saves.comparesStores && !maps.Equal(it.stores, b.saves.stores)
	isAsAtNext := !it.hasTrained && b.saves.checksum == it.checksum && !storesChanged
	if b.saves.betweenCalls && !isAsAtNext {
		return c.retractCheckpoint(savedWithinIteration)
	}
	b.saves.betweenCalls = false
	b.saves.comparesStores = false // a restart would repeat any change since Save, as a part of this iteration

	it.hasTrained = true
	it.isSaved = false
	b.state.position.Call = call{}
	c.rehash()
	return nil
}

// retractCheckpoint leaves the job, because the latest Save has turned out not to be the end of its iteration or stage.
//
// The checkpoint of that Save is already in the directory. If a launcher restarted the ranks, they would resume from it,
// and repeat or skip a part of the iteration without an error. retractCheckpoint therefore first writes a later
// checkpoint with an obstacle. A restart loads the later checkpoint, and fails with the same reason.
func (c *calls) retractCheckpoint(reason string) error {
	b := c.backend
	b.state.position.Call = call{Kind: nextCall, Status: running, Obstacle: reason}
	saveErr := b.saves.saveState()
	return b.leave(errors.Join(invalidf("%s", reason), saveErr))
}

// abandonIteration precedes the checkpoint that Close writes. It marks the position as inexact in two cases, so that a
// restart uses an earlier checkpoint:
//
//   - The latest iteration has trained, and no counter has changed since its Next. The program may have given up
//     between two steps, and a restart would repeat the first of them.
//   - A trainer holds gradients that it has not applied. The state lacks the number of batches that they come from, so
//     a restart would update the weights after the wrong batch.
func (c *calls) abandonIteration() {
	if c.iteration == nil {
		return
	}

	mayBeIncomplete := c.iteration.hasTrained && c.isInUncountedIteration()
	if mayBeIncomplete || c.backend.saves.isAccumulating() {
		c.backend.state.position.Call = call{Kind: nextCall, Status: aborted}
	}
}

// noteBatch records, after each batch that has trained r, whether r holds gradients that it has yet to apply. An
// iteration may use several trainers, and Next must wait for the updates of all of them.
func (c *calls) noteBatch(r *replica) {
	if c.iteration != nil && r.accumulating {
		c.accumulatedAt[r] = c.backend.job.Step()
	} else {
		delete(c.accumulatedAt, r)
	}
}

// forgetIdleTrainers precedes each Next. A program may end a stage while its trainer holds gradients, and never use
// that trainer again. If the job waited for the trainer's update, it could no longer stop or write checkpoints.
//
// The job therefore gives up on a trainer that has had no batch for maxDeferral steps, and then none for a whole
// iteration. The steps alone would not do, because other trainers may take any number of them within one iteration.
func (c *calls) forgetIdleTrainers() {
	if c.iteration == nil {
		return
	}
	maps.DeleteFunc(c.accumulatedAt, func(_ *replica, step int) bool { return c.iteration.start-step >= maxDeferral })
}
