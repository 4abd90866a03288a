package sim

import (
	"context"
	"math"

	"github.com/ringo-ccl/ringo/placement"
)

// An Executor carries out a scheduler's decisions on real jobs. Package deploy implements it.
type Executor interface {
	// Observe is called for every event, like [Config.Observe]. It must not block.
	Observe(Event)
	// Wait returns the next report, or nil once the run has lasted until the given time, which may be
	// Never. An error ends the run.
	Wait(ctx context.Context, until Time) (*Report, error)
}

// ReportKind says what happened to a real job.
type ReportKind uint8

// Kinds of [Report].
const (
	Progressed ReportKind = iota // the job reported its progress
	Completed                    // the job finished its work, possibly while being preempted
	Failed                       // the job lost its current allocation and must be requeued
	Abandoned                    // the job cannot run; it counts as canceled
	Measured                     // the job's communication has become known; it may be running or queued
)

// A Report is an observation of a real job. Reports of jobs that have ended are ignored.
type Report struct {
	At   Time
	Job  int // ID
	Kind ReportKind
	// Done is the completed fraction of the job, or 0 if unknown, and Loss is its training loss, or NaN.
	// They apply only to Progressed.
	Done, Loss float64
	// Traffic is the argument of [Job.SetTraffic]. It applies only to Measured.
	Traffic *placement.Job
}

// ReportedLoss returns the latest loss of a real job divided by its first positive one. ok is false
// if the job is simulated or has reported no such loss.
func (j *JobState) ReportedLoss() (loss float64, ok bool) {
	if j.firstLoss == 0 {
		return 0, false
	}
	return j.lastLoss / j.firstLoss, true
}

// await lets real time pass until next or [Config.Until], unless a report comes first. It returns the
// time of the report, or else next. A simulation does not wait.
func (s *simulation) await(ctx context.Context, next Time) (Time, *Report, error) {
	if s.config.Executor == nil {
		return next, nil, nil
	}

	until := next
	if s.config.Until > 0 {
		until = min(next, s.config.Until)
	}
	report, err := s.config.Executor.Wait(ctx, until)
	if report == nil {
		// Even if the wait ended earlier, at Config.Until, the result is next: a time beyond that limit
		// is what tells run to stop.
		return next, nil, err
	}

	// The clock must move forward, but not past the next event, even if the report took longer.
	at := max(report.At, s.now+1)
	return min(at, until), report, err
}

// handleReport applies r and reports whether the scheduler must run.
func (s *simulation) handleReport(r *Report) bool {
	j := s.jobs[r.Job]
	if j == nil {
		return false
	}

	switch r.Kind {
	case Progressed:
		s.recordProgress(j, r)
		terminator, canStopEarly := s.config.Scheduler.(Terminator)
		if !canStopEarly || !terminator.Converged(j) {
			return false
		}
		s.complete(j, s.now)
	case Completed:
		s.complete(j, s.now)
	case Failed:
		if !j.Waiting() { // a queued job has no allocation to lose
			s.fail(j)
		}
	case Abandoned:
		s.cancel(j)
	case Measured:
		s.recordTraffic(j, r.Traffic)
	}
	return true
}

// recordTraffic replaces the description of j's communication.
func (s *simulation) recordTraffic(j *JobState, traffic *placement.Job) {
	job := *j.Job // the submitter still owns j.Job
	job.SetTraffic(traffic)
	j.Job = &job
	s.updateRates([]*JobState{j})
}

// recordProgress replaces the cost model's estimate of j's progress with the reported one.
func (s *simulation) recordProgress(j *JobState, r *Report) {
	if r.Done > 0 {
		s.noteUpdate(j)
		s.updateProgress(j) // first, or the time since the last update would count on top of the report
		reported := Time(min(r.Done, 1) * float64(j.Duration))
		j.done = min(j.target, reported)
		j.saved = min(j.saved, j.done) // it may have been an estimate, and fail needs saved <= done
	}

	if math.IsNaN(r.Loss) || math.IsInf(r.Loss, 0) {
		return
	}
	j.lastLoss = r.Loss
	if j.firstLoss == 0 && r.Loss > 0 { // only a positive loss can normalize the later ones
		j.firstLoss = r.Loss
	}
}
