package main

import (
	"maps"
	"slices"

	"github.com/ringo-ccl/ringo/observe/view"
	"github.com/ringo-ccl/ringo/sim"
)

// A scheduleRecorder turns the events of a simulation into a schedule for the viewer. Of an event's
// [sim.JobState], it reads only the Job, because a policy in a subprocess reports nothing else.
type scheduleRecorder struct {
	schedule  view.Schedule
	jobs      map[int]*jobRecorder // by ID
	downSince map[sim.GPU]sim.Time // has the GPUs that are down
}

func newScheduleRecorder() *scheduleRecorder {
	return &scheduleRecorder{
		schedule:  view.Schedule{Jobs: []*view.Job{}}, // the page expects an array, not null
		jobs:      map[int]*jobRecorder{},
		downSince: map[sim.GPU]sim.Time{},
	}
}

// observe records an event.
func (r *scheduleRecorder) observe(e sim.Event) {
	switch e.Type {
	case "down":
		for _, g := range e.GPUs {
			if _, isDown := r.downSince[g]; !isDown {
				r.downSince[g] = e.At
			}
		}
	case "up":
		r.endOutages(e.GPUs, e.At)
	case "submit":
		j := newJobRecorder(e.Job.Job)
		r.jobs[e.Job.ID] = j
		r.schedule.Jobs = append(r.schedule.Jobs, &j.Job)
	default:
		r.jobs[e.Job.ID].observe(e)
	}
}

// endOutages records the outages of those of gpus that are down. GPUs that went down together share an outage.
func (r *scheduleRecorder) endOutages(gpus []sim.GPU, end sim.Time) {
	byStart := map[sim.Time][]int{}
	for _, g := range gpus {
		if start, isDown := r.downSince[g]; isDown && start < end {
			byStart[start] = append(byStart[start], int(g))
		}
		delete(r.downSince, g)
	}

	for _, start := range slices.Sorted(maps.Keys(byStart)) {
		outage := view.Outage{Start: start.Seconds(), End: end.Seconds(), GPUs: byStart[start]}
		r.schedule.Outages = append(r.schedule.Outages, outage)
	}
}

// finish returns the schedule. Outages, and jobs that --until has cut off, end with the simulation.
func (r *scheduleRecorder) finish(result *sim.Result) view.Schedule {
	r.endOutages(slices.Sorted(maps.Keys(r.downSince)), result.End)
	for _, j := range r.jobs {
		if !j.ended {
			j.observe(sim.Event{At: result.End, Type: "end"})
		}
	}

	for _, j := range result.Jobs {
		r.jobs[j.ID].Slowdown = j.Slowdown
	}
	r.schedule.End = result.End.Seconds()
	return r.schedule
}

// A jobRecorder builds the history of one job.
type jobRecorder struct {
	view.Job
	running, ended bool
	since          sim.Time // the time of the latest event
	waited         sim.Time // until then
}

func newJobRecorder(j *sim.Job) *jobRecorder {
	return &jobRecorder{
		Job:   view.Job{Name: j.Label(), Model: j.Model, GPUs: j.GPUs, Bytes: j.Bytes, Submit: j.Submit.Seconds()},
		since: j.Submit,
	}
}

// observe records an event that follows the submission.
func (j *jobRecorder) observe(e sim.Event) {
	now := e.At.Seconds()

	// Any event ends the current allocation, even a "start", which is then a migration.
	if j.running {
		j.Allocations[len(j.Allocations)-1].End = now
	} else {
		j.waited += e.At - j.since
	}
	j.since = e.At
	j.running = e.Type == "start"

	j.TotalWait = j.waited.Seconds()
	if len(j.Allocations) == 0 {
		j.Wait = j.TotalWait
	}

	switch e.Type {
	case "start":
		a := view.Allocation{Start: now, GPUs: make([]int, len(e.GPUs))}
		for i, g := range e.GPUs {
			a.GPUs[i] = int(g)
		}
		j.Allocations = append(j.Allocations, a)
	case "end", "cancel":
		j.End = now
		j.ended = true
	}
}
