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
// The job therefore first waits for a Next. On the left, that Next also shows how long to wait in later iterations.
// If no Next comes in time, the job takes its state within the run, but labels those checkpoints as tentative. They
// do not displace the others, and a launch that does not reach the run sets them aside.

import (
	"runtime"
	"slices"
)

// trailingRuns describes the trailing runs since the latest Next. It is part of the position.
type trailingRuns struct {
	Active bool // there has been one
	Start  int  // the job's step at the start of the first one
	Saved  bool // the program has called Save just before one of them, as if the iteration were over

	// InnerSteps is the largest number of steps that trailing runs have taken within any earlier iteration.
	InnerSteps int
}

// waitsForNext reports whether the job skips Job.Next at the given step, since the runs may be part of an iteration.
// It allows for runs that grow from one iteration to the next, as they do with a growing dataset.
func (t trailingRuns) waitsForNext(step int) bool {
	return t.Active && !t.Saved && step-t.Start < max(maxDeferral, 2*t.InnerSteps)
}

// isTentative reports whether p is within a trailing run.
func (p position) isTentative() bool { return p.Trailing.Active && p.Call.Status == running }

// followRun records own, a new run without a parent. previous is the iteration that it ends, or nil. afterSave
// reports whether Save has written the state since the latest call.
func (c *calls) followRun(own call, previous *iteration, afterSave bool) {
	b, p := c.backend, &c.backend.state.position
	t := &p.Trailing

	switch {
	case previous != nil && !c.runSite.precedes(previous.site): // a run above Next is the first call of its iteration
		t.Active = true
		t.Start = b.job.Step()
		t.Saved = afterSave && previous.hasTrained

		// The wait for a Next must not use up the steps for which the job skips an obstacle that follows.
		if previous.isResumable {
			c.resumableAt = t.Start + maxDeferral
		}

		// If the run is part of the iteration, a restart from that Save would silently skip it. A checkpoint at the
		// run's first step makes that restart fail.
		b.saves.supersedes = b.saves.supersedes || t.Saved

	case t.Active:
		t.Saved = t.Saved || afterSave

		// The runs so far fit into the last iteration, so a program that resumes will not repeat them. If it does,
		// the difference makes it fail.
		if t.InnerSteps > 0 && b.job.Step()-t.Start <= t.InnerSteps && p.Call.difference(own) != "" {
			c.repeats = false
		}
	}
}

// endTrailingRuns precedes a new Next. If the program has jumped back to that Next, and has not
// counted its latest run, then the trailing runs were part of the previous iteration.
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

// missesTrailingRun reports whether a new job has loaded a tentative checkpoint, and own shows that the program
// cannot use it. It is false after a Save, because the checkpoint of that Save would skip the run.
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
	return mismatchf("cannot resume %v, because the program's first call is Backend.Next; the checkpoints from within "+
		"that run are now in %s, so launch again to continue from before it; if the run is part of an iteration, "+
		"update the declared counters after it", b.state.position.Call, h.asideDir())
}

// A site is a place in the program. It holds the program counters of a stack, the innermost first.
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

// precedes reports whether s is on an earlier line than other, in the function in which their stacks part.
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
