package sim

// This file holds the transitions in the diagram at JobState.

import (
	"cmp"
	"fmt"
	"slices"
)

// submit queues a job that has just arrived.
func (s *simulation) submit(job *Job) {
	j := &JobState{
		Job:      job,
		Since:    s.now,
		Started:  -1,
		Speed:    1,
		now:      &s.now,
		seq:      s.submitted,
		progress: s.config.Costs.Progress(job),
	}
	s.submitted++
	j.target = s.targetOf(job)
	if s.config.Executor != nil {
		j.progress = nil // a real job reports its own progress
	}

	if job.Cancel > 0 {
		s.events.add(event{at: max(job.Cancel, s.now), kind: cancelEvent, seq: j.seq, job: j})
	}
	if job.CPUUsage > 0 && s.cpus == nil {
		s.cpus = make([]cpuLoad, len(s.config.Cluster.Nodes))
	}

	s.jobs[job.ID] = j
	s.waiting.Insert(s.waiting.Len(), j) // the newest job sorts last
	s.arrived = append(s.arrived, j)
	s.publish(Event{Type: "submit", Job: j})
}

// targetOf returns the most work that job can be credited with. A simulated job then completes.
func (s *simulation) targetOf(job *Job) Time {
	if s.config.Executor != nil {
		// A real job that overruns its estimate must still appear to have work left.
		return max(0, job.Duration-1)
	}
	if terminator, ok := s.config.Scheduler.(Terminator); ok {
		if fraction := terminator.StopFraction(job); fraction < 1 {
			return Time(float64(job.Duration) * fraction)
		}
	}
	return job.Duration
}

// apply executes decisions. All GPUs are released before any are allocated, so one job can take
// over another's GPUs within the same batch.
func (s *simulation) apply(decisions []Decision) error {
	s.moved = s.moved[:0]
	for _, d := range decisions {
		if err := d.validate(); err != nil {
			return err
		}
		losesGPUs := !d.Job.Waiting() && !slices.Equal(d.Job.Alloc, d.Alloc)
		if losesGPUs {
			s.stop(d)
		}
	}

	// A job that is still running keeps its GPUs. One that migrates is now queued.
	for _, d := range decisions {
		switch {
		case !d.Job.Waiting():
			s.adjust(d)
		case d.Alloc != nil:
			if err := s.start(d); err != nil {
				return err
			}
		}
	}

	// CPUs, memory and rates depend on a job's neighbors, so they wait until all jobs are in place.
	if err := s.reserve(s.moved); err != nil {
		return err
	}
	for _, j := range s.moved {
		if j.progress != nil {
			launchDelay := max(0, j.rateSince-s.now)
			j.progress.Place(s.now, j.Alloc, launchDelay)
		}
	}
	s.updateRates(s.moved)
	return nil
}

// stop requeues a running job that d preempts or migrates. Observers learn of a migration only from
// the start that follows.
func (s *simulation) stop(d Decision) {
	j := d.Job
	oldAlloc := j.Alloc
	s.release(j)
	s.requeue(j)
	s.moved = append(s.moved, j)

	if d.Alloc != nil {
		j.Migrations++
		return
	}
	j.Preemptions++
	s.result.Preemptions++
	s.publish(Event{Type: "stop", Job: j, GPUs: oldAlloc})
}

// adjust applies d's speed and grants to a job that keeps its GPUs.
func (s *simulation) adjust(d Decision) {
	j := d.Job
	speedChanged := d.Speed > 0 && d.Speed != j.Speed
	if !speedChanged && slices.Equal(d.Grants, j.grants) {
		return
	}

	s.updateProgress(j)
	if d.Speed != 0 {
		j.Speed = d.Speed
	}
	j.grants = d.Grants
	s.moved = append(s.moved, j)
}

// start gives a queued job the GPUs of d.
func (s *simulation) start(d Decision) error {
	j := d.Job
	if j.LacksDuration() && j.progress == nil {
		return fmt.Errorf("sim: job %s has neither a duration nor measured step times", j.Label())
	}
	// Taking the GPUs one by one also detects a GPU that the allocation lists twice.
	for _, g := range d.Alloc {
		if !s.free.Contains(g) {
			return fmt.Errorf("sim: scheduler assigned GPU %d to job %d, but the GPU is not free", g, j.ID)
		}
		s.free.Take([]GPU{g})
	}

	s.noteUpdate(j) // while the job is still queued
	j.Alloc = d.Alloc
	j.grants = d.Grants
	j.Speed = cmp.Or(d.Speed, 1)
	j.Since = s.now
	j.rateSince = s.now + d.Delay
	j.saved = j.done
	if j.Started < 0 {
		j.Started = s.now
	}

	s.waiting.remove(j)
	s.running.add(j)
	s.moved = append(s.moved, j)
	s.publish(Event{Type: "start", Job: j, GPUs: d.Alloc})
	return nil
}

// fail requeues a job that lost a rank. The work since its last checkpoint is lost.
func (s *simulation) fail(j *JobState) {
	s.publish(Event{Type: "fail", Job: j, GPUs: j.Alloc})
	s.release(j) // also brings j.done and j.runTime up to date, which are read below

	if j.Checkpoint > 0 && j.progress == nil {
		// The checkpoint intervals count from the job's latest start.
		lost := (j.done - j.saved) % j.Checkpoint
		j.done -= lost
		s.result.RedoneGPUSeconds += lost.Seconds() * float64(j.GPUs)
	}
	j.failedAfter = j.runTime
	j.Preemptions++ // Result.Preemptions counts only those of the scheduler

	s.requeue(j)
	if j.progress != nil {
		j.progress.Place(s.now, nil, 0)
	}
	s.updateRates([]*JobState{j})
}

// advance handles a job event. It ends the job or queues the job's next event.
func (s *simulation) advance(j *JobState) (ended bool) {
	// Completion is checked first, so a job that completes exactly at its time limit does not time out.
	at, completed := s.pollCompletion(j)
	if completed {
		s.complete(j, at)
		return true
	}
	if deadline := j.Deadline(); deadline <= s.now {
		const timedOut = true
		s.end(j, deadline, timedOut)
		return true
	}
	s.scheduleEvent(j)
	return false
}

// pollCompletion updates j's progress model, if it has one, and reports whether and when j completed.
func (s *simulation) pollCompletion(j *JobState) (at Time, completed bool) {
	switch {
	case j.progress != nil:
		return j.progress.Advance(s.now)
	case s.config.Executor != nil:
		return s.now, false // only a report completes a real job
	default:
		return s.now, j.endTime() <= s.now
	}
}

// complete records that j finished its work at the given time.
func (s *simulation) complete(j *JobState, at Time) {
	const timedOut = false
	s.end(j, at, timedOut)
}

// end records that j completed or timed out at the given time.
func (s *simulation) end(j *JobState, at Time, timedOut bool) {
	s.publish(Event{Type: "end", Job: j, GPUs: j.Alloc, TimedOut: timedOut})
	s.result.add(s, j, at, timedOut)
	s.totalJCT += float64(at - j.Submit)
	s.retire(j)
}

// cancel ends a queued or running job without adding it to the result's jobs.
func (s *simulation) cancel(j *JobState) {
	s.publish(Event{Type: "cancel", Job: j, GPUs: j.Alloc})
	s.result.Canceled++
	s.result.addIncomplete(j, s.now)
	if i, unseen := slices.BinarySearchFunc(s.arrived, j, bySubmission); unseen {
		s.arrived = slices.Delete(s.arrived, i, i+1)
	}
	s.retire(j)
}

// retire removes a queued or running job from the simulation.
func (s *simulation) retire(j *JobState) {
	s.noteUpdate(j)
	s.release(j)
	j.Ended = true
	s.running.remove(j)
	s.waiting.remove(j)
	delete(s.jobs, j.ID)
	s.updateRates([]*JobState{j}) // its neighbors may speed up
}

// noteUpdate adds j to the result of [View.Updated] if it is queued.
func (s *simulation) noteUpdate(j *JobState) {
	if j.Waiting() && !j.updated {
		j.updated = true
		s.updated = append(s.updated, j)
	}
}

// release frees j's GPUs and invalidates its queued event.
func (s *simulation) release(j *JobState) {
	// These totals are derived from Alloc and Since, so they must be stored before those change.
	s.updateProgress(j)
	j.runTime = j.RunTime()
	j.gpuTime = j.GPUTime()

	s.free.Release(j.Alloc)
	j.Alloc = nil
	j.Since = s.now
	j.version++
}

// requeue moves j, whose GPUs have been released, to its original position in the queue.
func (s *simulation) requeue(j *JobState) {
	s.running.remove(j)
	s.waiting.add(j)
}

// updateProgress credits j with the work done since j.rateSince. It must precede any change of j's rate.
func (s *simulation) updateProgress(j *JobState) {
	if j.Waiting() || s.now <= j.rateSince {
		return
	}

	// The job holds len(Alloc) GPUs, but by its base rate does the work of only GPUs*Work/Time ideally
	// placed ones. The difference, multiplied by Time to keep it an integer, is lost to the network.
	lostGPUs := j.baseRate.Time*int64(len(j.Alloc)) - j.baseRate.Work*int64(j.GPUs)
	if lostGPUs > 0 {
		j.networkOverhead += scale(s.now-j.rateSince, lostGPUs, j.baseRate.Time, roundDown)
	}

	j.done = j.Done()
	j.rateSince = s.now
}

// updateRates reports changed allocations to the cost model and recomputes the rates and completion
// times of all affected jobs.
func (s *simulation) updateRates(changed []*JobState) {
	if len(changed) == 0 {
		return
	}
	affected := s.shareCPUs() // also updates s.cpus, on which recomputeRate depends
	affectedByNetwork := s.config.Costs.Update(changed)
	affected = append(affected, affectedByNetwork...)

	for _, j := range affected {
		if j.Waiting() {
			continue
		}
		s.updateProgress(j)
		if j.progress == nil {
			s.recomputeRate(j)
		}
		s.scheduleEvent(j)
	}
}

// recomputeRate combines the cost model's rate for j with the speeds of the scheduler and the nodes.
func (s *simulation) recomputeRate(j *JobState) {
	j.baseRate = s.config.Costs.Rate(j)
	j.nodeSpeed = s.nodeSpeed(j)
	j.rate = j.baseRate
	if speed := j.Speed * j.nodeSpeed; speed != 1 {
		j.rate = j.baseRate.scaled(speed)
	}
}

// scheduleEvent queues j's next event and invalidates the previous one.
func (s *simulation) scheduleEvent(j *JobState) {
	j.version++
	at := min(s.nextPoll(j), j.Deadline())
	s.events.add(event{at: at, kind: jobEvent, seq: j.seq, version: j.version, job: j})
}

// nextPoll returns the next time at which j may be found to have completed.
func (s *simulation) nextPoll(j *JobState) Time {
	if s.config.Executor != nil {
		return Never
	}
	if j.progress != nil {
		return j.progress.Next(s.now)
	}

	end := j.endTime()
	if quantum := s.config.Quantum; quantum > 0 && end < Never {
		return (end + quantum - 1) / quantum * quantum // rounded up to a multiple
	}
	return end
}
