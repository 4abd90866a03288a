package gomlx

// A trailing run is a run of a train.Loop that starts after a Next, once the program has counted that iteration.
// When it starts, nothing shows which of these two programs is running:
//
//	for progress.Iteration < n {        for progress.Iteration < n {
//		backend.Next()                      backend.Next()
//		progress.Iteration++                progress.Iteration++
//		loop.RunSteps(data, 100)        }
//	}                                   loop.RunSteps(data, 100)
//
// On the right, the run is a new stage. It may last for days, so the job must be able to stop within it. On the
// left, a program that resumes enters the following iteration, and never reaches the interrupted run.
//
// The job therefore does not stop or admit ranks during the first maxDeferral steps of a trailing run, in case a Next
// follows. If a Next does follow, the job remembers how long the run was, and waits twice as long in later iterations.
//
// If no Next comes in time, the job treats the run as a new stage, and may stop within it. Since that is a guess, it
// labels the checkpoints from within the run as tentative, and keeps the checkpoints from before the run. If a later
// launch loads a tentative checkpoint and then calls Next, the guess was wrong. That launch moves the tentative
// checkpoints out of the way and fails, and the launch after it resumes from before the run.
//
// For example, the program on the left waits 16 steps in its first run, and could be stopped in the other 84. In all
// later runs it would wait 200 steps, so it stops only in Next.

import (
	"runtime"
	"slices"
)

// trailingRuns describes the trailing runs since the latest Next. It is part of the position.
type trailingRuns struct {
	Active bool // a trailing run has started since the latest Next
	Start  int  // the job's step at the start of the first of these runs
	Saved  bool // the program has called Save just before one of these runs, as if the iteration were over
	Closed bool // the state is from Close, which may have come between such a run and the rest of its iteration

	// InnerSteps is the largest number of steps that trailing runs have taken within any earlier iteration.
	InnerSteps int
}

// waitsForNext reports whether the job skips Job.Next at the given step, because a Backend.Next may still follow.
// The factor of 2 allows for runs that grow from one iteration to the next, as they do with a growing dataset.
//
// After a Save, the job does not wait. The program has then said that the iteration is over, and endTrailingRuns
// returns an error if that turns out to be untrue.
func (t trailingRuns) waitsForNext(step int) bool {
	return t.Active && !t.Saved && step-t.Start < max(maxDeferral, 2*t.InnerSteps)
}

// seemInner reports whether the trailing runs up to the given step were probably in the body of the loop. That is
// the case if the trailing runs of an earlier iteration have taken at least as many steps.
func (t trailingRuns) seemInner(step int) bool {
	return t.Active && t.InnerSteps > 0 && step-t.Start <= t.InnerSteps
}

// isTentative reports whether a program can resume at p only by calling a trailing run again. That applies within the
// run. It also applies if the program has closed the job after the run, and has changed no counter in between.
func (p position) isTentative() bool {
	return p.Trailing.Active && (p.Call.Status == running || (p.Trailing.Closed && p.Call.hasEnded()))
}

// followRun updates the position's trailingRuns at the start of own, a run that belongs to no hook and no iteration.
// previous is the iteration that was in progress until now, or nil if the latest call was not a Next. afterSave reports
// whether Save has written the state since the latest call.
func (c *calls) followRun(own call, previous *iteration, afterSave bool) {
	b, p := c.backend, &c.backend.state.position
	t := &p.Trailing

	switch {
	// This is the first run after a Next. If it is above that Next in the source, the program has gone back to the top
	// of its loop. A program that resumes gets to such a run before it gets to Next, so the run is not a trailing one.
	case previous != nil && !c.runSite.precedes(previous.site):
		t.Active = true
		t.Start = b.job.Step()
		t.Saved = afterSave && previous.hasTrained

		// At a position with an obstacle, isDue skips Job.Next until maxDeferral steps after resumableAt. The job is now
		// going to skip up to maxDeferral steps for another reason. If those counted, it would stop at once at an
		// obstacle that follows the run, instead of waiting for a position at which the program can resume.
		if previous.isResumable {
			c.resumableAt = t.Start + maxDeferral
		}

		// Suppose that the program has just called Save, and that this run is in the body of its loop. A restart from
		// that checkpoint would enter the following iteration, and skip the run without an error. The job therefore
		// writes another checkpoint before the run's first step. A restart that loads it must reach the run, or fail.
		b.saves.supersedes = b.saves.supersedes || t.Saved

	// This run follows another trailing run.
	case t.Active:
		t.Saved = t.Saved || afterSave

		// If the runs so far were in the body of the loop, own may be the stage after the loop. A program that resumes
		// would skip the loop and get to own first, so own needs no obstacle. If this guess is wrong, the program gets
		// to an earlier run instead. The guess is made only if own differs from the previous run, so that this mistake
		// is an error.
		if t.seemInner(b.job.Step()) && p.Call.difference(own) != "" {
			c.repeats = false
		}
	}
}

// endTrailingRuns resets the position's trailingRuns at the start of a Next, and decides in hindsight whether those runs
// were in the body of the loop. They were if this Next is above the latest run in the source, and no counter has changed
// since that run. RunToGlobalStep is exempt, because it does nothing when it is repeated; see calls.end.
func (c *calls) endTrailingRuns() error {
	b := c.backend
	t := &b.state.position.Trailing
	ended := *t
	*t = trailingRuns{InnerSteps: ended.InnerSteps}

	wereInner := ended.Active && c.repeats && currentSite().precedes(c.runSite)
	if !wereInner {
		return nil
	}
	if ended.Saved {
		return c.retractCheckpoint()
	}

	t.InnerSteps = max(t.InnerSteps, b.job.Step()-ended.Start)
	c.repeats = false // a program that resumes gets to this Next before it gets to a run
	return nil
}

// followsInnerRun reports whether the state was saved at the end of a trailing run in the body of the program's loop,
// as in the left program at the top of this file.
//
// A program that resumes from this state does not get to that run again. If the loop is over, the program's first call
// may be a RunSteps after the loop, with the same arguments. That call only looks like the finished run, so it must
// not be skipped.
func (c *calls) followsInnerRun() bool {
	p := c.backend.state.position
	return p.Call.Status == finished && p.Trailing.seemInner(c.backend.job.Step())
}

// missesTrailingRun reports whether this launch has loaded a tentative checkpoint that the program cannot use, because
// own, its first call, is a Next and not the interrupted run.
//
// It returns false if the program had called Save just before the run. If the tentative checkpoints were set aside, the
// next launch would resume from that Save, and skip the run without an error. It also returns false on a joining rank,
// whose state has not come from a checkpoint.
func (c *calls) missesTrailingRun(own call) bool {
	b, p := c.backend, c.backend.state.position
	return own.Kind == nextCall && p.isTentative() && !p.Trailing.Saved && !b.job.Started()
}

// setAsideTentative makes the next launch resume from an earlier checkpoint, and returns the error of this launch.
// This launch cannot go back, because the program has already acted on the declared values. All ranks call it.
func (c *calls) setAsideTentative() error {
	b := c.backend
	h := b.saves.state

	const eligible = true
	_, err := b.onOneRank(forResuming, eligible, func() (string, error) { return h.Dir(), h.setAsideTentative(b.job) })
	if err != nil {
		return err
	}
	return mismatchf("cannot resume %v, because the program's first call is Backend.Next; the checkpoints from "+
		"that run are now in %s, so launch again to continue from before it; if the run is part of an iteration, "+
		"update the declared counters after it", b.state.position.Call, h.asideDir())
}

// A site is the place in the program's source from which a call was made. It holds the program counters of the
// stack, the innermost first.
type site []uintptr

func currentSite() site {
	for size := 64; ; size *= 2 {
		counters := make([]uintptr, size)
		if n := runtime.Callers(1, counters); n < size {
			return counters[:n]
		}
	}
}

// frames returns the frames of s, the outermost first.
func (s site) frames() (list []runtime.Frame) {
	frames := runtime.CallersFrames(s)
	for more := len(s) > 0; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		list = append(list, frame)
	}

	slices.Reverse(list)
	return list
}

// precedes reports whether s is above other in the source. It compares the two stacks from the outermost frame inward,
// and the first frame in which they differ decides. If that frame has different functions, the result is false.
func (s site) precedes(other site) bool {
	own, others := s.frames(), other.frames()
	for i := range min(len(own), len(others)) {
		if own[i].Function != others[i].Function {
			return false
		}
		if own[i].Line != others[i].Line {
			return own[i].Line < others[i].Line
		}
	}
	return false
}
