// Package workload reads job traces and generates synthetic workloads.
//
// [ReadFile] reads a history in one of the [Formats], [Generate] draws random jobs, and [FromJobs] takes
// your own. Each returns a [Trace], which [Trace.Submitter] feeds to a simulation.
package workload

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/sim"
)

// Trace is a sequence of jobs in arrival order.
type Trace struct {
	Format string
	Jobs   []Arrival
	Notes  []Note
	// Ignored names the columns and resources in the file that have no bearing on the jobs.
	Ignored []string
	// CPUsAsGPUs reports that the file lists no GPUs, so that each GPU of a job stands for a CPU.
	CPUsAsGPUs bool
}

// Arrival pairs a job with the time at which it becomes visible to the scheduler, which is usually
// its submission time. Copies of an Arrival share the job, so a loop over [Trace.Jobs] can set the
// job's fields through its loop variable.
type Arrival struct {
	At sim.Time
	*sim.Job
	Line    int       // line in the trace file, or 0
	Wait    *sim.Time // queueing delay on the real cluster, if recorded
	Request Request
	// TrafficPath, if set, names the records or the description of an earlier run of the job. The caller
	// loads it, and calls [sim.Job.SetTraffic].
	TrafficPath string
}

// Request holds the conditions that a job of a history placed on its nodes. They take effect only once
// the caller, who knows the cluster, has turned them into [sim.Job.AllowedNodes].
type Request struct {
	Partition  string   // comma-separated Slurm partitions
	Constraint string   // as in sbatch --constraint
	GPUTypes   []string // alternatives
}

// Partitions returns the names in r.Partition, or nil if there are none.
func (r *Request) Partitions() []string {
	if r.Partition == "" {
		return nil
	}
	return strings.Split(r.Partition, ",")
}

// FromJobs returns a trace in which each job arrives at its submission time. The jobs must be
// sorted by that time.
func FromJobs(jobs ...*sim.Job) *Trace {
	t := &Trace{}
	for _, j := range jobs {
		t.Jobs = append(t.Jobs, Arrival{At: j.Submit, Job: j})
	}
	return t
}

// Note counts the rows of a trace that were skipped or adjusted for one reason.
type Note struct {
	Reason  string
	Skipped bool
	Rows    int
	Line    int // line of the first such row
}

// String returns a message for the user.
func (n Note) String() string {
	verb := "adjusted"
	if n.Skipped {
		verb = "skipped"
	}
	if n.Rows == 1 {
		return fmt.Sprintf("%s 1 row (line %d): %s", verb, n.Line, n.Reason)
	}
	return fmt.Sprintf("%s %d rows (first on line %d): %s", verb, n.Rows, n.Line, n.Reason)
}

func (t *Trace) noteSkipped(reason string, line int) {
	t.countRow(Note{Reason: reason, Skipped: true, Line: line})
}

func (t *Trace) noteAdjusted(reason string, line int) {
	t.countRow(Note{Reason: reason, Line: line})
}

// Adjusted counts a in t.Notes as a job that is not replayed as recorded.
func (t *Trace) Adjusted(reason string, a Arrival) { t.noteAdjusted(reason, a.Line) }

// ignore adds names to t.Ignored.
func (t *Trace) ignore(names ...string) {
	for _, name := range names {
		if !slices.Contains(t.Ignored, name) {
			t.Ignored = append(t.Ignored, name)
		}
	}
}

// countRow counts one row in the note with the same reason, which it adds if necessary.
func (t *Trace) countRow(row Note) {
	i := slices.IndexFunc(t.Notes, func(n Note) bool { return n.Reason == row.Reason })
	if i < 0 {
		i = len(t.Notes)
		t.Notes = append(t.Notes, row)
	}
	t.Notes[i].Rows++
	t.Notes[i].Line = min(t.Notes[i].Line, row.Line) // sorted jobs are not in file order
}

// Skip removes the jobs for which unwanted returns true and counts them in t.Notes.
func (t *Trace) Skip(reason string, unwanted func(*sim.Job) bool) {
	t.Jobs = slices.DeleteFunc(t.Jobs, func(a Arrival) bool {
		skip := unwanted(a.Job)
		if skip {
			t.noteSkipped(reason, a.Line)
		}
		return skip
	})
}

// RecordedWaits returns the queueing delays that the trace records, by job ID.
func (t *Trace) RecordedWaits() map[int]sim.Time {
	waits := map[int]sim.Time{}
	for _, a := range t.Jobs {
		if a.Wait != nil {
			waits[a.ID] = *a.Wait
		}
	}
	return waits
}

// Submitter returns a submitter that replays the trace once.
func (t *Trace) Submitter() sim.Submitter {
	pending := t.Jobs
	return func(v *sim.View) (due []*sim.Job, next sim.Time) {
		for len(pending) > 0 && pending[0].At <= v.Now() {
			due = append(due, pending[0].Job)
			pending = pending[1:]
		}
		if len(pending) == 0 {
			return due, sim.Never
		}
		return due, pending[0].At
	}
}
