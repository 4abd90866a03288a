package gomlx

import "weak"

// A program may call TrainStep several times in one iteration of its loop, as a GAN does. If it resumes, it starts
// with the first of those calls, so that is where the job must take its state.
//
// signs is a set of the things that show the start of an iteration.
type signs uint8

const (
	counted  signs = 1 << iota // a declared counter has changed since the previous call
	returned                   // the program has come back from other trainers to that of the latest start

	undecided // in position.Signs only: the program has yet to show how it iterates
)

// iterations follows the calls of TrainStep. The ranks agree on it, since it decides whether they call Job.Next.
type iterations struct {
	lead     weak.Pointer[replica] // of the latest start
	previous weak.Pointer[replica] // of the latest call; zero if that was a run, or if there was none
	counters uint64                // see values.counters; as of the latest call
	signs    signs                 // of the latest call
}

// observe records a call that trains r.
func (it *iterations) observe(r *replica, counters uint64) {
	own := weak.Make(r)

	it.signs = 0
	switch {
	case it.previous == weak.Pointer[replica]{}:
		it.lead = own
		it.signs = undecided
	case own == it.lead && it.previous != own:
		it.signs = returned
	}
	if it.signs != undecided && counters != it.counters {
		it.signs |= counted
	}

	it.previous = own
	it.counters = counters
}

// isStart reports whether the latest call starts an iteration. want holds the signs of the latest start, and waited
// the number of steps since then. If the answer is wrong, the first call after Resume has another batch or store.
func (it *iterations) isStart(want signs, waited int) bool {
	switch {
	case it.signs == undecided:
		return true
	case waited >= maxDeferral/2 && it.signs&counted != 0:
		// A stage with other trainers has begun. Its counter is a better choice than the call at the limit.
		return true
	case it.previous != it.lead:
		return false
	case want == undecided:
		return it.signs != 0
	}
	return it.signs&want == want
}

// start makes the latest call the start of an iteration, and returns its signs.
func (it *iterations) start() signs {
	it.lead = it.previous
	return it.signs
}
