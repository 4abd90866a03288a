package sim

import "math/rand/v2"

// Scheduler decides who runs where. Package policy makes one of small functions; any other Go code can be one, too.
type Scheduler interface {
	// Schedule is called when jobs have come or ended, when machines have changed, and at the time that it asked for with the last call. It
	// returns what is to change, and when it wants to be called if nothing happens before; Never: not at all.
	Schedule(v *View) ([]Decision, Time)
}

// Terminator is a Scheduler that ends jobs before their work is done.
type Terminator interface {
	// StopFraction is after which part of its work j ends, up to 1.
	StopFraction(j *Job) float64
}

// Failer is a Scheduler that can fail, as one in another process can.
type Failer interface {
	// Err is why it cannot go on; the simulation ends with it.
	Err() error
}

// Decision gives a job GPUs, or others than before, or takes them away.
type Decision struct {
	Job   *JobState
	Alloc []GPU // by rank; nil: the job waits
	// Delay is how long the job needs before it goes on there, and holds the GPUs.
	Delay Time
	// Speed is how fast the job can go with what it has beside its GPUs, such as processors, of what Work assumes; 0 is 1.
	Speed float64
}

// View is what schedulers and submitters see. They change nothing in it.
type View struct {
	s       *simulation
	scratch Pool
	arrived []*JobState
}

// Now is the time.
func (v *View) Now() Time { return v.s.now }

// Cluster is the machines.
func (v *View) Cluster() *Cluster { return v.s.c.Cluster }

// Arrived are the jobs that have been submitted since the last call of Arrived.
func (v *View) Arrived() []*JobState {
	v.arrived, v.s.arrived = v.s.arrived, v.arrived[:0]
	return v.arrived
}

// Waiting are the jobs without GPUs, in the order in which they were submitted. The slice is valid until the function returns.
func (v *View) Waiting() []*JobState { return v.s.waiting }

// Running are those with GPUs, in the same order.
func (v *View) Running() []*JobState { return v.s.running }

// Free is a copy of what is free, for the caller to try placements in. It is valid until the next call.
func (v *View) Free() *Pool {
	v.scratch.set(v.s.free)
	return &v.scratch
}

// GPUs is how many there are now, free or not: others have failed, or are still to come.
func (v *View) GPUs() int { return v.s.online.Total() }

// NodeGPUs is how many of them a node has.
func (v *View) NodeGPUs(node int) int { return v.s.online.OnNode(node) }

// Ended is how many jobs have ended, and their mean time from submission to end.
func (v *View) Ended() (jobs int, mean Time) {
	if jobs = len(v.s.result.Jobs); jobs == 0 {
		return 0, 0
	}
	return jobs, v.s.totalJCT / Time(jobs)
}

// Rand is the simulation's source of random numbers.
func (v *View) Rand() *rand.Rand { return v.s.rand }

// Explaining says that somebody wants to know why a job waits.
func (v *View) Explaining(a *JobState) bool { return v.s.c.Explain != nil && a.ID == v.s.c.ExplainID }

// Explain says why a job waits. It costs nothing where nobody asks.
func (v *View) Explain(a *JobState, reason string) {
	if v.Explaining(a) {
		v.s.c.Explain(v.Now(), reason)
	}
}
