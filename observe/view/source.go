package view

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// A source is the data from one file, run or snapshot. It is immutable once added.
type source struct {
	Name    string   `json:"name"`
	Traces  []*trace `json:"traces,omitempty"`
	Results *results `json:"results,omitempty"`
	// First is the index of the trace to show first. If Unselected is set, none of its collectives is selected,
	// because the job is stuck in another kind of operation.
	First      int  `json:"first"`
	Unselected bool `json:"unselected,omitempty"`

	// These come from the diagnosis. The maps are by launch rank.
	Findings  []diagnose.Finding       `json:"findings,omitempty"`
	Notes     []string                 `json:"notes,omitempty"`
	Shares    map[int]*diagnose.Shares `json:"shares,omitempty"`
	Locations map[int]string           `json:"locations,omitempty"` // the line of code of a blamed process

	start observe.Time // of the job timeline
}

// newSource returns a source with the given traces.
func newSource(name string, traces []*trace) *source {
	s := &source{Name: name, Traces: traces, start: timelineStart(traces)}
	for _, t := range traces {
		for _, c := range t.Collectives {
			c.Offset = c.start - s.start
		}
	}
	s.selectFirst()
	return s
}

// newDiagnosedSource returns a source with the records and the conclusions of report.
func newDiagnosedSource(name string, report *diagnose.Report) *source {
	s := newSource(name, newTraces(report.Records))
	s.Findings = report.Findings
	s.Notes = report.Notes()
	if report.Healthy() {
		s.Notes = slices.Insert(s.Notes, 0, diagnose.NoFault)
	}

	s.Shares = map[int]*diagnose.Shares{}
	hostOf := map[int]string{}
	for _, p := range report.Processes {
		hostOf[p.LaunchRank] = p.Host
		if p.Time != nil {
			s.Shares[p.LaunchRank] = p.Time
		}
	}

	// The store knows the host of a process that has not answered.
	for _, t := range s.Traces {
		for i, p := range t.Members {
			if p.Host == "" && t.record(i) == nil {
				t.Members[i].Host = hostOf[p.Rank]
			}
		}
	}

	s.Locations = map[int]string{}
	for _, sample := range report.Samples {
		if location := locationOf(sample.Stacks); location != "" {
			s.Locations[sample.LaunchRank] = location
		}
	}

	if len(s.Findings) > 0 && s.Findings[0].Cause == diagnose.Straggler {
		s.selectWaitFor(s.Findings[0].Ranks)
	}
	if len(report.Unaligned) > 0 {
		s.Notes = append(s.Notes, clockWarning(report))
	}
	return s
}

// runName names the run that report describes, by its job and the time of its last record. The ID alone would not
// do, because it may be empty or reused. report must have a record.
func runName(report *diagnose.Report) string {
	last := slices.MaxFunc(report.Records, func(a, b *observe.Record) int { return cmp.Compare(lastTime(a), lastTime(b)) })
	at := time.Unix(0, int64(lastTime(last))).Format(time.DateTime)
	if last.Group.Job == "" {
		return "job at " + at
	}
	return fmt.Sprintf("job %s at %s", last.Group.Job, at)
}

// clockWarning names the unaligned hosts of report.
func clockWarning(report *diagnose.Report) string {
	const maxNamed = 8
	hosts := strings.Join(report.Unaligned[:min(len(report.Unaligned), maxNamed)], ", ")
	if more := len(report.Unaligned) - maxNamed; more > 0 {
		hosts += fmt.Sprintf(" and %d more", more)
	}

	const format = "The times of %s could not be aligned with those of %s: no timed message or synchronizing collective " +
		"connects them. Unless the clocks are synchronized, their rows are shifted. To align them, add a Barrier."
	return fmt.Sprintf(format, hosts, report.Records[0].Group.Host)
}

// locationOf returns the innermost frame of the program in the first stack that has one, or "".
func locationOf(stacks []observe.Stack) string {
	for _, stack := range stacks {
		for _, f := range stack.Frames {
			if f.Program {
				return fmt.Sprintf("%s (%s:%d)", path.Base(f.Function), path.Base(f.File), f.Line)
			}
		}
	}
	return ""
}

// selectFirst selects a trace with a stuck collective, preferably one that lacks a process that is not stuck
// itself. In a job that runs, it selects the trace with the most time in collectives.
func (s *source) selectFirst() {
	blocked := map[process]bool{}
	for _, t := range s.Traces {
		for _, r := range t.records {
			if diagnose.IsStuck(r) {
				blocked[processOf(&r.Group)] = true
			}
		}
	}

	type relevance struct {
		priority int
		time     observe.Time
	}
	var best relevance
	for i, t := range s.Traces {
		var r relevance
		for _, c := range t.Collectives {
			r.time += c.Duration
		}
		if t.hasStuckCollective() {
			r.priority = 1
			if slices.ContainsFunc(t.Members, func(p process) bool { return !blocked[p] }) {
				r.priority = 2
			}
		}

		if cmp.Or(r.priority-best.priority, cmp.Compare(r.time, best.time)) > 0 {
			best = r
			s.First = i
		}
	}
	s.Unselected = len(blocked) > 0 && best.priority == 0
}

// selectWaitFor selects the completed collective with the longest wait for one of the given launch ranks. The
// largest collective may show nothing of a straggler, if a small one precedes it in each step.
func (s *source) selectWaitFor(launchRanks []int) {
	if slices.ContainsFunc(s.Traces, (*trace).hasStuckCollective) {
		return
	}

	var longest observe.Time
	for i, t := range s.Traces {
		for _, r := range t.records {
			for _, o := range timedCollectives(r) {
				wait := o.Stall.End - o.Stall.Start
				if o.End == 0 || wait <= longest || !slices.Contains(launchRanks, t.Group.LaunchRankOf(o.Stall.Peer)) {
					continue
				}
				longest = wait
				s.First = i
				t.Typical = t.indexOf(o.Seq)
			}
		}
	}
}
