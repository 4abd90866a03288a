package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
)

// A Scheduler allocates GPUs to jobs. Package policy builds schedulers from reusable components.
type Scheduler interface {
	// Schedule is called after arrivals, completions, cancellations, failures, recoveries and [Measured]
	// reports, and at the wakeup time returned by the previous call, provided that unfinished jobs exist.
	// It returns allocation changes and the next wakeup time, which must be in the future or Never.
	Schedule(v *View) ([]Decision, Time)
}

// Terminator is an optional interface for schedulers that stop jobs early.
type Terminator interface {
	// StopFraction returns the fraction of j's work, at most 1, after which j completes.
	StopFraction(j *Job) float64
	// Converged replaces StopFraction for real jobs. It reports whether j is complete, given
	// [JobState.ReportedLoss].
	Converged(j *JobState) bool
}

// Failer is an optional interface for schedulers that can fail, such as remote ones.
type Failer interface {
	// Err is checked after each call to Schedule. A non-nil error aborts the simulation.
	Err() error
}

// A Decision starts, migrates, resizes or preempts a job.
type Decision struct {
	Job   *JobState
	Alloc []GPU // GPUs indexed by rank; nil preempts the job
	// Delay is the startup overhead, during which the job holds its GPUs but makes no progress.
	Delay Time
	// Speed scales the job's rate, for example to model the overhead of renewing leases.
	// Zero means 1 for a new allocation and no change otherwise.
	Speed float64
	// Grants, if non-nil, holds the CPUs and memory of each rank instead of [Node.Request]. They
	// determine the job's speed as described at [Node.HostSpeed].
	Grants []Resources
}

// validate returns an error if d is invalid regardless of the state of the cluster.
func (d *Decision) validate() error {
	if d.Job.Ended {
		return fmt.Errorf("sim: scheduler made a decision for job %s, which has ended", d.Job.Label())
	}
	if d.Grants != nil && len(d.Grants) != len(d.Alloc) {
		return fmt.Errorf("sim: scheduler gave job %s %d grants, want %d", d.Job.Label(), len(d.Grants), len(d.Alloc))
	}
	return nil
}

// View exposes the simulation state to schedulers and submitters, which must not modify it.
type View struct {
	s       *simulation
	scratch Pool        // returned by Free
	arrived []*JobState // returned by Arrived
}

// Now returns the current simulated time.
func (v *View) Now() Time { return v.s.now }

// Cluster returns the simulated cluster.
func (v *View) Cluster() *Cluster { return v.s.config.Cluster }

// Arrived returns the jobs submitted since the previous call. The slice is valid until the next
// call.
func (v *View) Arrived() []*JobState {
	// The view and the simulation swap their slices, so that neither has to allocate.
	previous := v.arrived
	v.arrived = v.s.arrived
	v.s.arrived = previous[:0]
	return v.arrived
}

// Updated returns the jobs that have started, ended or reported progress while they were queued, since the
// previous call. It lists each job once, and counts a migration as a start. With it, a scheduler that keeps
// its own queue need not check every job in every call.
//
// Like [View.Arrived], it serves only one caller. The schedulers of package policy call both, so a scheduler
// that wraps one of them must call neither.
func (v *View) Updated() []*JobState {
	updated := v.s.updated
	v.s.updated = nil
	for _, j := range updated {
		j.updated = false
	}
	return updated
}

// Waiting returns the queued jobs in submission order. The slice is valid until the calling
// scheduler or submitter returns.
func (v *View) Waiting() []*JobState { return v.s.waiting.All() }

// Running is like [View.Waiting] but returns the running jobs.
func (v *View) Running() []*JobState { return v.s.running.All() }

// Free returns a copy of the pool of free GPUs. The caller may modify it; the next call overwrites
// it.
func (v *View) Free() *Pool {
	v.scratch.set(v.s.free)
	return &v.scratch
}

// GPUs returns the number of online GPUs, including allocated ones.
func (v *View) GPUs() int { return v.s.online.Total() }

// NodeGPUs returns the number of online GPUs on a node.
func (v *View) NodeGPUs(node int) int { return v.s.online.OnNode(node) }

// Ended returns the number of jobs that completed or timed out, and their mean job completion time.
func (v *View) Ended() (jobs int, mean Time) {
	jobs = len(v.s.result.Jobs)
	if jobs == 0 {
		return 0, 0
	}
	return jobs, Time(v.s.totalJCT / float64(jobs))
}

// Rand returns the simulation's random number generator, seeded with [Config.Seed].
func (v *View) Rand() *rand.Rand { return v.s.rand }

// Explaining reports whether explanations were requested for j. Use it to avoid formatting reasons
// that would be discarded.
func (v *View) Explaining(j *JobState) bool {
	return v.s.config.Explain != nil && j.ID == v.s.config.ExplainID
}

// Explain reports why j is still queued. It does nothing unless [View.Explaining] is true.
func (v *View) Explain(j *JobState, reason string) {
	if v.Explaining(j) {
		v.s.config.Explain(v.Now(), reason)
	}
}

// PredictJCT forks the simulation and returns the mean job completion time of the current jobs
// under s. It assumes that no job arrives, no [Change] takes effect, and no job is canceled, even one
// with a [Job.Cancel]. Time limits still apply. Running jobs keep their current rate until they are
// reallocated; new allocations have no communication cost.
func (v *View) PredictJCT(ctx context.Context, s Scheduler) (Time, error) {
	fork := v.s.fork(s)
	err := fork.run(ctx)
	_, mean := fork.view.Ended()
	return mean, err
}

// forkStream is the PCG stream of a forked simulation. It must differ from stream 0 of the original and from
// streams 1 and 2 of package workload, which use the same seed.
const forkStream = 3

// fork returns a copy of s that has only its unfinished jobs and is run by scheduler. It has no
// submitters, changes, cancellations, observers or executor.
func (s *simulation) fork(scheduler Scheduler) *simulation {
	fork := &simulation{
		config: &Config{
			Cluster:   s.config.Cluster,
			Scheduler: scheduler,
			Costs:     &Constant{Cluster: s.config.Cluster},
			Quantum:   s.config.Quantum,
		},
		rand:      rand.New(rand.NewPCG(s.config.Seed, forkStream)),
		now:       s.now,
		wake:      s.now + 1, // call the scheduler at once
		free:      s.free.Clone(),
		online:    s.online.Clone(),
		cpus:      slices.Clone(s.cpus),
		jobs:      map[int]*JobState{},
		submitted: s.submitted,
		result:    &Result{GPUs: s.result.GPUs},
	}
	fork.view.s = fork
	fork.waiting = fork.adopt(s.waiting.All())
	fork.running = fork.adopt(s.running.All())

	// The new scheduler has seen no job yet, so all of them count as arrivals.
	fork.arrived = slices.Concat(fork.waiting.All(), fork.running.All())
	slices.SortFunc(fork.arrived, bySubmission)

	for _, j := range fork.running.All() {
		if j.endTime() < fork.now { // a real job has overrun its estimate
			fork.updateProgress(j)
		}
		fork.scheduleEvent(j)
	}
	return fork
}

// adopt adds copies of another simulation's jobs to s.jobs and returns them.
func (s *simulation) adopt(jobs []*JobState) jobList {
	var copies jobList
	for _, original := range jobs {
		j := *original
		j.now = &s.now
		j.updated = false
		if j.progress != nil { // the model cannot be copied, and must not be shared
			j.useEstimate(original.Remaining(), s.config.Costs)
		}
		s.jobs[j.ID] = &j
		copies.Insert(copies.Len(), &j)
	}
	return copies
}
