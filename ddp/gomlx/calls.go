package gomlx

// This file lets a program continue where an earlier process was interrupted. Go cannot save a stack, so a
// process that resumes runs the program from its start. Resume loads the state, and the program's own control
// flow must then lead it back to the interrupted place. The adapter checks that it does. These terms are used
// throughout the package:
//
//   - The declared values and stores are those that the program has passed to Resume. A counter is a declared
//     integer, boolean or string, or a map of them. The state consists of the declared values, the declared
//     stores and the position.
//   - A run is one call of RunSteps, RunEpochs or RunToGlobalStep on a train.Loop. A call is a run or a
//     Backend.Next.
//   - The position records which call the program was in, and at which step.
//   - The arrival is the moment at which a process that has loaded a state makes the call of its position
//     again.
//   - An obstacle is a reason, known in advance, why a process that loaded the state would not arrive
//     correctly.
//
// The job admits ranks, stops and writes most checkpoints in Job.Next. The adapter calls Job.Next just before a
// step of a run, and in Backend.Next. Take this program, in which halve changes a variable of the store:
//
//	var progress struct{ Stage int }
//	backend.Resume(saved, &progress)
//	for progress.Stage < 3 {
//		halve(store)
//		loop := train.NewLoop(trainer)
//		train.EveryNSteps(loop, 20, "save", 0, backend.SaveOnStepFn(saved))
//		loop.RunSteps(backend.Shard(loop, data), 100)
//		progress.Stage++
//		backend.Save(saved)
//	}
//
// All ranks are killed after 150 steps. The latest checkpoint holds the variables after 140 steps, Stage = 1,
// and the position "RunSteps from step 100 to 200, running, next step 140". After the restart:
//
//  1. Resume loads the checkpoint. Since the position names a call, calls.resume keeps a backup of the state.
//  2. The program enters its loop with Stage = 1, and calls halve for the second time in this stage. It is now
//     catching up: Save and the hooks of OnRankZero would do nothing.
//  3. The program calls RunSteps. calls.begin compares this call with the position: the method, the store, the
//     dataset, the number of steps, the loop's step and the declared values. A difference is an ErrMismatch,
//     except for the few that call.difference and calls.valueDifference permit.
//  4. This is the arrival. The loop moves to step 140, and calls.arrive restores the backup, which undoes the
//     second halving. The run takes its remaining 60 steps.
//
// A kill at another time leaves another position in the latest checkpoint:
//
//   - After the second run, but before Save, the position is that run with the status finished, and Stage is
//     still 1. The program arrives at that run, which takes no step and returns the results of its last step
//     again. Since no call was interrupted, the program does not count as catching up: Save and OnRankZero
//     work on the way, and a call that differs from the position starts as a new call.
//   - After Save, but before the third run, Stage is 2. The counter shows that the program has moved past the
//     second run, so the position names no call. There is no backup and no arrival. The halving takes effect, as
//     it should, and the third run starts normally. Since the halving has changed the store after Save, that run
//     begins with a checkpoint of its own; see saves.compareStores.
//
// If only one rank is killed, its replacement does the same four things. It gets the state from a
// survivor, as of the survivors' next step, instead of from a checkpoint.
//
// Now suppose that Stage is not declared. A restart would begin with Stage = 0, and its first run would be
// mistaken for the interrupted one. calls.begin foresees this when the second run starts, because no counter
// has changed since the first, and records an obstacle. The job then skips Job.Next for up to maxDeferral
// steps, in case a call without an obstacle follows. After that it logs a warning, and labels its checkpoints
// as unresumable. Training goes on, but Resume returns ErrMismatch in any process that loads such a state. A
// kill during the first run does no harm, because that run has no obstacle.
//
// The arrival undoes changes to stores, because the setup of a stage, like halve, is rarely safe to repeat. A
// changed declared value is an error instead, because the program may already have used the wrong value, for
// example to choose a trial.
//
// A process that resumes could do without counters if it replayed the program with steps that do nothing. But
// the evaluations on its way would see the wrong weights, and the program may act on their results.
// Restarting all ranks after each failure would also be simpler, but would silently reset any value that the
// program has forgotten to declare. Survivors still have that value, so they detect a replacement that
// behaves differently.
//
// The adapter does not ask the program to mark the start and the end of each run. That would add a rule to
// every program, and would remove little code: a run can last for days, so the job would still have to resume
// within it.
//
// See also next.go for loops over TrainStep.

import (
	"fmt"
	"slices"
)

// A position says where a program is in its training. It is part of the state.
type position struct {
	Call       call // the latest call; zero if the program has moved past it
	Undeclared bool // the program has trained a store that is not part of the state

	// LoopEnded is set from the first run that follows a loop over TrainStep. The program may then no longer call
	// Next; see calls.endLoop.
	LoopEnded bool

	// ByGlobalStep is set if no counter has changed between the latest two calls of Next. The adapter then assumes
	// that the loop over TrainStep selects its iteration by the trainer's global step, even if the program has
	// declared counters for other purposes.
	ByGlobalStep bool
}

// obstacle returns the reason why no program can resume at p, or "" if there is none. An undeclared store is an
// obstacle for the rest of the job. Any other obstacle lasts only for one call.
func (p position) obstacle() string {
	if p.Undeclared {
		return "the program has trained a store that it has not passed to Resume"
	}
	return p.Call.Obstacle
}

// isExact reports whether a program that resumed at p would get the same result as a program that was never
// interrupted. Resume skips a checkpoint whose position is not exact, and repeats the steps since an earlier
// checkpoint. For example, a restart could not make a run return the error with which a hook has ended it, so
// the program might take another path.
func (p position) isExact() bool {
	switch p.Call.Status {
	case aborted: // a hook's error ended the run, and a repeated run could not return that error
		return false
	// Suppose that the program has made runs A and B, with no change of a counter in between, and that p is the end
	// of B. A restart would call A again, and nothing would undo what the program does between A and B.
	//
	// If A is a RunSteps, B also has an obstacle, and its checkpoint is labeled unresumable instead of inexact. B has
	// no such obstacle if A is a RunToGlobalStep that has reached its target.
	case finished:
		return !p.Call.Follows
	}
	return true
}

// A callKind is the method by which the program trains.
type callKind uint8

const (
	noCall callKind = iota
	runSteps
	runToGlobalStep
	runEpochs
	nextCall // also each TrainStep of a program that does not call Resume
)

func (k callKind) String() string {
	switch k {
	case runSteps:
		return "RunSteps"
	case runToGlobalStep:
		return "RunToGlobalStep"
	case runEpochs:
		return "RunEpochs"
	case nextCall:
		return "Next"
	}
	return "no call"
}

// A callStatus says how far a call has come.
type callStatus uint8

const (
	finished callStatus = iota
	aborted             // a hook has returned an error, as programs do to end a stage or to pause
	running             // in progress, or interrupted by a stop or by an error of the dataset
)

// A call describes one call of the program.
type call struct {
	// These fields identify the call.
	Kind    callKind
	Store   int     // the index among the declared stores, or -1; 0 for Next
	Dataset string  // see shardedDataset.key
	Target  int     // the argument of RunToGlobalStep
	Fields  []field // the declared values at the start of a run

	Status           callStatus
	Start, Step, End int // the loop's first step, its next step, and the step before which it ends
	Epochs           int // the number of epochs that RunEpochs has completed
	AllEpochs        int // the argument of RunEpochs, or 0 until countEpochs has derived it

	Follows  bool     // no counter has changed between the previous run and this call
	Results  []column // the metrics of the last step, once the run has finished
	Obstacle string   // why a program that resumes would not arrive at this call, or ""
}

func (c call) String() string {
	if c.Kind == nextCall {
		return "Backend.Next"
	}
	return fmt.Sprintf("%v on store %d and dataset %q", c.Kind, c.Store+1, c.Dataset)
}

// hasEnded reports whether c is a call that has finished or was aborted.
func (c call) hasEnded() bool { return c.Kind != noCall && c.Status != running }

// difference compares own, a call that the program is starting, with c, the call of the position. It returns ""
// if own can continue c, and otherwise the reason why it cannot.
func (c call) difference(own call) string {
	switch {
	case own.Kind != c.Kind || own.Store != c.Store || own.Dataset != c.Dataset:
		return fmt.Sprintf("the program's first call is %v", own)
	case own.Kind == runSteps && own.End != c.End && own.End-own.Start != c.End-c.Start:
		// A program passes either the original number of steps, or the number that remains.
		return fmt.Sprintf("it had %d steps, and now has %d (only RunToGlobalStep can change the end)", c.End-c.Start, own.End-own.Start)
	case c.Status == finished && (own.Target != c.Target || len(c.Results) == 0):
		return "it has reached its target, or has taken no step"
	}
	return ""
}

// maxDeferral is the number of steps for which the job skips Job.Next at positions that have an obstacle.
//
// Suppose that each round of a program has two runs of 5 steps, and that it counts only the rounds. The second
// run has an obstacle, so a stop that is requested during that run waits for the first run of the next round.
// The limit keeps a long run with an obstacle from delaying a stop indefinitely.
const maxDeferral = 16

// calls keeps the position up to date as the program makes its calls, and checks the arrival. A TrainStep or a
// run that a hook starts does not count as a call, because it belongs to the step after which the hook runs.
// Neither does a TrainStep or a run that belongs to an iteration; see next.go.
type calls struct {
	backend *Backend
	count   int

	// checksum identifies the declared values at the start of the latest step, or at the end of the latest run. It
	// must be the same on all ranks, which transact checks.
	checksum uint32

	// These describe the declared values at the end of the latest run, or at the latest Next.
	counters uint64         // see values.counters
	atEnd    []encodedValue // the values themselves; set only at the end of a run and in Resume

	// repeats means that a run has ended and no counter has changed since, so that a program that resumed now
	// would call that run again. A call that begins while repeats is set gets an obstacle.
	repeats bool

	iteration     *iteration       // nil unless an iteration is in progress
	accumulatedAt map[*replica]int // the job's step at the latest batch of each trainer that accumulates in iterations

	resumableAt int // the job's step at the latest Job.Next without an obstacle
	warned      bool

	backup        backup  // kept from Resume until the first call, if the loaded position names a call
	loaded        []field // the declared values in backup
	datasetFailed bool    // the latest run has ended with an error of its dataset, which other ranks may not have had

	fromCheckpoint bool // the coming step is the first after a checkpoint; see execution.verifyModel
	withinRun      bool // fromCheckpoint is set, and the checkpoint is from the middle of a run
}

// snapshot returns the position and the declared values to put into the state.
//
// Between runs, the result depends on whether a counter has changed since the end of the latest run:
//
//   - If none has, a program that resumes calls that run again, and then repeats the code after it. snapshot
//     returns the run as the position, and the values as they were at its end. With the current values, a
//     statement after the run such as "total += loss" would take effect twice.
//   - If one has, the program has moved past the run. snapshot returns a position without a call, and the
//     current values.
//
// If asOfEnd is true, snapshot returns the first kind of result even if a counter has changed.
func (c *calls) snapshot(asOfEnd bool) (position, []encodedValue, error) {
	s := &c.backend.state
	p := s.position

	if p.Call.hasEnded() && !s.loading {
		if asOfEnd || s.values.counters() == c.counters {
			return p, c.atEnd, nil
		}
		p.Call = call{}
	}

	values, err := s.values.encode()
	return p, values, err
}

// noteEnd records the declared values at the end of a run.
func (c *calls) noteEnd() (err error) {
	s := &c.backend.state
	c.counters = s.values.counters()
	c.atEnd, err = s.values.encode()
	return err
}

// resume records the state that Resume has loaded.
func (c *calls) resume() (err error) {
	s := &c.backend.state
	c.rehash()
	c.resumableAt = c.backend.job.Step()
	c.fromCheckpoint = c.backend.saves.hasState && c.resumableAt > 0
	c.backend.saves.noteHandlers()

	if err := c.noteEnd(); err != nil {
		return err
	}
	if s.position.Call.Kind == noCall {
		c.backend.saves.betweenCalls = c.fromCheckpoint
		c.backend.saves.checksum = c.checksum
		return nil
	}

	c.loaded = s.values.fields()
	c.backup, err = s.backUp()
	return err
}

// isCatchingUp reports whether the program is still repeating code that the job has already run. That is the
// case on a joining rank that lacks the state, and between Resume and the arrival at a call that was
// interrupted while it was running.
func (c *calls) isCatchingUp() bool {
	return c.backend.job.Joining() || (c.backup != nil && c.backend.state.position.Call.Status == running)
}

var errNotResumed = mismatchf("this rank cannot join the running job, because the program has not called Resume")

// begin records the start of own, a call that trains r. For Next, r is nil. It reports whether own continues
// the call of the position, in which case the caller must also call arrive. Otherwise own becomes the
// position's call.
func (c *calls) begin(r *replica, own call) (continues bool, err error) {
	b, s := c.backend, &c.backend.state
	if b.job.Joining() {
		return false, b.leave(errNotResumed)
	}

	previous := c.iteration
	if own.Kind != nextCall && previous != nil {
		if err := c.endLoop(); err != nil {
			return false, b.leave(err)
		}
	}

	c.count++
	c.iteration = nil
	changed := c.rehash()
	previousCounters := c.counters
	c.counters = s.values.counters()
	if err := b.saves.checkCall(r, c.count == 1); err != nil {
		return false, b.leave(err)
	}

	if r != nil {
		own.Store = slices.Index(s.stores, r.trainer.Store())
		clear(c.accumulatedAt) // a rank that joins during the run starts with an empty map, and all ranks must agree
	}
	if continues, err = c.tryToContinue(own, changed); err != nil {
		return false, b.leave(err)
	}
	c.datasetFailed = false
	if continues {
		return true, nil
	}

	c.backup = nil
	c.withinRun = false

	// Only a change of a counter shows that the program can tell this call from the previous one. A program may,
	// for example, append each trial's result to a declared slice, and still loop over its trials with an
	// undeclared index.
	isCounted := c.counters != previousCounters
	own.Follows = !isCounted && c.count > 1 && s.position.Call.Kind != noCall
	c.repeats = c.repeats && !isCounted
	if own.Kind == nextCall && previous != nil {
		s.position.ByGlobalStep = !isCounted
	}
	if own.Kind != nextCall {
		own.Fields = s.values.fields()
	}

	if c.repeats {
		own.Obstacle = "no counter that the program has passed to Resume tells this call from the previous one; " +
			"count its runs in a declared integer"
	}
	own.Status = running

	s.position.Call = own
	s.position.Undeclared = s.position.Undeclared || own.Store < 0
	return false, nil
}

// rehash updates c.checksum, and reports whether it has changed.
func (c *calls) rehash() (changed bool) {
	previous := c.checksum
	c.checksum = c.backend.state.values.checksum()
	return c.checksum != previous
}

// tryToContinue reports whether own continues the call of the position. That is possible for the first call
// after Resume, and for a run that the program retries after an error of its dataset. If own is a
// RunToGlobalStep with another target, the position gets the new end.
//
// A call that differs from the position is an error while the program is catching up. Otherwise it is just a
// new call.
func (c *calls) tryToContinue(own call, valuesChanged bool) (bool, error) {
	if c.backup == nil && !c.datasetFailed {
		return false, nil
	}

	last := &c.backend.state.position.Call
	difference := last.difference(own)
	if difference == "" && valuesChanged {
		difference = c.valueDifference()
	}

	switch {
	case difference != "" && c.isCatchingUp():
		return false, mismatchf("cannot resume %v: %s; let the values that the program passes to Resume lead to the call "+
			"that was interrupted, and update them after the work that they record", *last, difference)
	case difference != "":
		return false, nil
	case own.Start != last.Step && last.Status == running:
		// It is too late to correct the step, because hooks such as those of EveryNSteps have already got it from
		// GoMLX.
		return false, mismatchf("cannot resume %v at step %d, because the loop starts at step %d; build checkpoint handlers "+
			"before Resume, create loops after it, and reset the global step only after a run", *last, last.Step, own.Start)
	}

	if own.Target != last.Target {
		last.Target = own.Target
		last.End = own.End
	}
	return true, nil
}

// valueDifference describes a declared value that the program has changed since Resume, or returns "".
//
// It permits one change: the program may set a value to what it was at the start of the interrupted run. For
// example, a program sets a declared sum to 0 before each run, and its hooks add to the sum. On its way to the
// interrupted run, it sets the sum to 0 again, and arrive then restores the loaded sum.
func (c *calls) valueDifference() string {
	s := &c.backend.state
	atStart := s.position.Call.Fields
	for i, f := range s.values.fields() {
		isReset := i < len(atStart) && f == atStart[i]
		if !isReset && (c.backup == nil || f != c.loaded[i]) {
			return "the program has changed " + f.Name + " on its way there"
		}
	}
	return ""
}

// arrive restores the backup, and so undoes what the program has done to the state since Resume. It is for a
// call that continues the position. For a run, it is called after the program's OnStart hooks, so it undoes
// their changes too.
func (c *calls) arrive(r *replica) error {
	b, s := c.backend, &c.backend.state
	if c.backup == nil {
		return nil
	}

	s.replica = r
	err := s.revert(c.backup)
	c.backup = nil
	if err != nil {
		return b.leave(err)
	}

	c.rehash()
	c.counters = s.values.counters()
	c.withinRun = c.fromCheckpoint && s.position.Call.Step > s.position.Call.Start
	return nil
}

// isDue reports whether the adapter should call Job.Next at the current position. During a call with an
// obstacle, it returns false for a limited number of steps, since a better position may follow; see maxDeferral.
func (c *calls) isDue() bool {
	b, s := c.backend, &c.backend.state
	if !s.declared || s.position.Undeclared || !b.control.Started() {
		return true
	}

	waited := b.job.Step() - c.resumableAt
	return s.position.Call.Obstacle == "" || waited >= maxDeferral
}

// beforeNext precedes each Job.Next, which may send the state to a joining rank or stop the job. It logs a
// warning the first time that the position has an obstacle there.
func (c *calls) beforeNext() {
	b, s := c.backend, &c.backend.state
	obstacle := s.position.obstacle()
	if obstacle == "" {
		c.resumableAt = b.job.Step()
	} else if s.declared && !c.warned {
		c.warned = true
		b.logOnLeader().Warn("no rank can join here, and no restart can resume here", "step", b.job.Step(), "cause", obstacle)
	}
}

// end records the end of a run. reached reports whether RunToGlobalStep would do nothing if it were called again.
func (c *calls) end(status callStatus, reached bool) error {
	p := &c.backend.state.position
	p.Call.Status = status
	c.repeats = c.repeats || !reached

	// If a hook has ended the run, and a declared value has changed in that step, assume that the hook has
	// recorded the end in that value. A program that resumes would then skip the run.
	if changed := c.rehash(); changed && status == aborted {
		c.repeats = false
	}
	return c.noteEnd()
}

// checkEnd returns an error if the program closes the job without having continued the interrupted call.
func (c *calls) checkEnd() error {
	if c.backup == nil || !c.isCatchingUp() {
		return nil
	}
	return mismatchf("the program has ended without continuing %v, which was interrupted; do not move its end before "+
		"that step, update declared values after the work that they record, and do not call Resume only to evaluate a checkpoint",
		c.backend.state.position.Call)
}
