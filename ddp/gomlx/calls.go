package gomlx

// A call is a run of a loop, or a Backend.Next. The job passes on its state and stops only in Job.Next, and writes most
// checkpoints there. That is just before a step of a run, or in Backend.Next. The state then describes that call.
//
// A program that resumes runs from its start, and its first call must be that one. Only the program can see to
// that, so this file has two duties: to verify the first call after Resume and move it to the right step, and to
// notice beforehand if a call could not be the first (docs/adr/training.md).

import (
	"fmt"
	"slices"
)

// A position says where a program is in its training. It is part of the state.
type position struct {
	Call       call // the latest one; zero if the program has moved past it
	Undeclared bool // the program has trained a store that is not part of the state
	Trailing   trailingRuns

	// ByGlobalStep is set if no counter has changed between the latest two calls of Next. The loop over TrainStep then
	// finds its place by the trainer's global step, whatever else the program has declared.
	ByGlobalStep bool
}

// obstacle returns why no program can resume at p, or "".
func (p position) obstacle() string {
	if p.Undeclared {
		return "the program has trained a store that it has not passed to Resume"
	}
	return p.Call.Obstacle
}

// isExact reports whether a program that resumed at p would get the result of one that went on. If not, the state
// at the next step or at an earlier one does that.
func (p position) isExact() bool {
	switch p.Call.Status {
	case aborted: // the run could not return the hook's error again
		return false
	case finished: // nothing would undo what the program does between the earlier runs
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
	aborted             // by an error of a hook, with which a program may end a stage or pause its training
	running             // also after a stop, or an error of the dataset
)

// A call describes one call of the program.
type call struct {
	// These identify it.
	Kind    callKind
	Store   int     // the index among the declared stores, or -1; 0 for Next
	Dataset string  // see shardedDataset.key
	Target  int     // the argument of RunToGlobalStep
	Fields  []field // the declared values at the start of a run

	Status           callStatus
	Start, Step, End int // of the loop; Step is the next one
	Epochs           int // that RunEpochs has completed
	AllEpochs        int // the argument of RunEpochs, or 0 until its first epoch has shown it

	Follows  bool     // other runs have preceded it since a counter last changed
	Results  []column // of the last step of a finished run
	Obstacle string   // why a program that resumes would not arrive here
}

func (c call) String() string {
	if c.Kind == nextCall {
		return "Backend.Next"
	}
	return fmt.Sprintf("%v on store %d and dataset %q", c.Kind, c.Store+1, c.Dataset)
}

// hasEnded reports whether c is a call that has finished or was aborted.
func (c call) hasEnded() bool { return c.Kind != noCall && c.Status != running }

// difference returns why own, a new call, is not a repetition of c, or "".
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

// maxDeferral limits the steps for which the job skips Job.Next at positions that cannot be resumed. It
// covers the short runs of a program that alternates between loops, and limits the delay of a stop.
const maxDeferral = 16

// calls follows the calls of the program. A TrainStep or a run that a hook starts is not a call, because it belongs to
// the step after which the hook runs. A TrainStep or a run that belongs to an iteration is not a call either.
type calls struct {
	backend *Backend
	count   int

	// checksum identifies the declared values at the start of the latest step, or at the end of the latest run.
	// It is the same on all ranks.
	checksum uint32

	// These describe the declared values at the end of the latest run, or at the latest Next.
	counters uint64         // see values.counters
	atEnd    []encodedValue // only for a run

	repeats bool // a program that resumed now would make a call again that has ended

	iteration     *iteration       // nil unless one is in progress
	runSite       site             // of the latest run without a parent
	accumulatedAt map[*replica]int // the job's step at the latest batch of each trainer that accumulates in iterations

	resumableAt int // the job's step at the latest Job.Next without an obstacle; see also followRun
	warned      bool

	backup        backup  // from Resume until the first call, if the state has one
	loaded        []field // the declared values in backup
	datasetFailed bool    // the latest run has ended with an error of its dataset, which other ranks may not have had

	fromCheckpoint bool // the coming step is the first after a checkpoint; see execution.verifyModel
	withinRun      bool // and other steps of the same run have preceded it
}

// snapshot returns the position and the declared values for the state.
//
// After a run, a program that resumes calls that run again, unless a counter has changed since. It then repeats what
// has followed the run, and so needs the values from before that. asOfEnd asks for those in any case.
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

// isCatchingUp reports whether the program has yet to reach the step at which the job is.
func (c *calls) isCatchingUp() bool {
	return c.backend.job.Joining() || (c.backup != nil && c.backend.state.position.Call.Status == running)
}

var errNotResumed = mismatchf("this rank cannot join the running job, because the program has not called Resume")

// begin starts own, a call that trains r, which is nil for Next. It reports whether own continues the call of the
// position, in which case the caller must also call arrive.
func (c *calls) begin(r *replica, own call) (continues bool, err error) {
	b, s := c.backend, &c.backend.state
	if b.job.Joining() {
		return false, b.leave(errNotResumed)
	}

	c.count++
	previous, afterSave := c.iteration, b.saves.betweenCalls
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
	if own.Kind != nextCall {
		c.runSite = currentSite()
	}
	if continues, err = c.tryToContinue(own, changed); err != nil {
		return false, b.leave(err)
	}
	c.datasetFailed = false
	s.position.Trailing.Closed = false // set if the state is from an earlier launch
	if continues {
		return true, nil
	}

	c.backup = nil
	c.withinRun = false

	// Other values do not count. A program may append its results to one, and still loop over its trials undeclared.
	isCounted := c.counters != previousCounters
	own.Follows = !isCounted && c.count > 1 && s.position.Call.Kind != noCall
	c.repeats = c.repeats && !isCounted
	if own.Kind == nextCall && previous != nil {
		s.position.ByGlobalStep = !isCounted
	}
	if own.Kind != nextCall {
		own.Fields = s.values.fields()
		c.followRun(own, previous, afterSave)
	} else if err := c.endTrailingRuns(); err != nil {
		return false, err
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

// tryToContinue reports whether own continues the call of the position, which it then updates.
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
	case c.missesTrailingRun(own):
		return false, c.setAsideTentative()
	case difference != "" && c.isCatchingUp():
		return false, mismatchf("cannot resume %v: %s; let the values that the program passes to Resume lead to the call "+
			"that was interrupted, and update them after the work that they record", *last, difference)
	case difference != "", c.followsInnerRun():
		return false, nil
	case own.Start != last.Step && last.Status == running:
		// GoMLX has given the loop's step to hooks such as those of EveryNSteps.
		return false, mismatchf("cannot resume %v at step %d, because the loop starts at step %d; build checkpoint handlers "+
			"before Resume, create loops after it, and reset the global step only after a run", *last, last.Step, own.Start)
	}

	if own.Target != last.Target {
		last.Target = own.Target
		last.End = own.End
	}
	return true, nil
}

// valueDifference describes a declared value that the program has changed since Resume, or returns "". A program
// may have set a value as it did before the interrupted run, such as a sum that the hooks add to.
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

// arrive completes the start of a call that continues the position, after any hooks of that start.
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

// isDue reports whether the job calls Job.Next at the current position.
func (c *calls) isDue() bool {
	b, s := c.backend, &c.backend.state
	if !s.declared || s.position.Undeclared || !b.job.Started() {
		return true
	}
	if s.position.Trailing.waitsForNext(b.job.Step()) {
		return false
	}

	waited := b.job.Step() - c.resumableAt
	return s.position.Call.Obstacle == "" || waited >= maxDeferral
}

// beforeNext warns if nobody could resume at the position that Job.Next may pass on.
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

	// A hook that ends a run may have recorded that in a declared value.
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
