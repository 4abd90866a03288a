package diagnose

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// maxSamples limits the processes whose stacks a report has, so that its cost does not grow with the job.
const maxSamples = 4

// A Sample shows the line of code at which a process with a finding is.
type Sample struct {
	LaunchRank int    `json:"launch_rank"`
	Host       string `json:"host"`
	observe.Sample
}

// liesInProgram reports whether the stacks of the ranks at fault can explain a finding.
func (c Cause) liesInProgram() bool {
	return slices.Contains([]Cause{Aborted, Mismatch, Deadlock, MissingCall, Stalled, Straggler}, c)
}

// suspects returns a rank with a record for each of the first maxSamples processes whose program is at fault.
func (r *Report) suspects() (ranks []*Rank) {
	for _, f := range r.Findings {
		if !f.Cause.liesInProgram() {
			continue
		}
		for _, launchRank := range f.Ranks[:min(len(f.Ranks), maxListed)] {
			i, _ := slices.BinarySearchFunc(r.Processes, launchRank, func(p *Process, target int) int { return p.LaunchRank - target })
			if rank := r.Processes[i].Current; rank.record != nil && !slices.Contains(ranks, rank) {
				ranks = append(ranks, rank)
			}
		}
	}
	return ranks[:min(len(ranks), maxSamples)]
}

// fetchSamples asks the suspects for their samples, and adds those to their records and to r. The report is
// of use without them, so a failure only leaves a note.
func (r *Report) fetchSamples(ctx context.Context, store rendezvous.Store, lineages map[*Group]*membership.Lineage, timeout time.Duration) {
	suspects := r.suspects()
	if len(suspects) == 0 {
		return
	}

	targets := make([]membership.Target, len(suspects))
	for i, rank := range suspects {
		targets[i] = membership.Target{Lineage: lineages[rank.group], Rank: rank.Rank}
	}
	replies, err := membership.InspectInDetail(ctx, store, targets, timeout)

	for i, rank := range suspects {
		sample := new(observe.Sample)
		switch {
		case err != nil:
			sample.Missing = "the query failed: " + err.Error()
		case replies[i] == nil:
			sample.Missing = "the process did not answer in time; raise --timeout"
		case json.Unmarshal(replies[i], sample) != nil:
			sample = &observe.Sample{Missing: "malformed reply; use the ringo command of the job's release"}
		}
		rank.record.Sample = sample
	}
	r.selectSamples()
}

// selectSamples sets r.Samples to those that the records of the suspects have.
func (r *Report) selectSamples() {
	r.Samples = nil
	for _, rank := range r.suspects() {
		if sample := r.sampleOf(rank); sample != nil {
			r.Samples = append(r.Samples, Sample{LaunchRank: rank.process().launchRank, Host: rank.Host, Sample: *sample})
		}
	}
}

// sampleOf returns the sample in the record of rank, else one from another group of its process, else nil.
func (r *Report) sampleOf(rank *Rank) *observe.Sample {
	if rank.record.Sample != nil {
		return rank.record.Sample
	}
	for _, g := range r.Groups {
		for i := range g.Ranks {
			other := &g.Ranks[i]
			if other.record != nil && other.record.Sample != nil && other.process() == rank.process() {
				return other.record.Sample
			}
		}
	}
	return nil
}

// The limits of the text of a sample.
const (
	stacksShown = 3
	framesShown = 5
)

// describeSamples returns the result of describeSample for every process that has one.
func (r *Report) describeSamples() string {
	var b strings.Builder
	for _, s := range r.Samples {
		b.WriteString("\n" + r.describeSample(s.LaunchRank))
	}
	return b.String()
}

// describeSample returns a paragraph about the process with the given launch rank, or "" if r has no sample
// of it:
//
//	Where rank 3 (node1) is:
//	  in time.Sleep, called by
//	    main.readDataset  data.go:41
//	    main.main         main.go:17
//	  GC: 12 cycles in 35.0 s, 80 ms of CPU time, paused for 4 ms (at most 1 ms)
func (r *Report) describeSample(launchRank int) string {
	i := slices.IndexFunc(r.Samples, func(s Sample) bool { return s.LaunchRank == launchRank })
	if i < 0 {
		return ""
	}
	s := &r.Samples[i]

	var b strings.Builder
	fmt.Fprintf(&b, "Where rank %d (%s) is:\n", launchRank, shorten(s.Host, 56))
	if s.Missing != "" {
		writeIndented(&b, "No stacks: "+s.Missing)
	} else {
		writeStacks(&b, s.Stacks)
	}

	if gc := &s.GC; gc.Cycles > 0 {
		writeIndented(&b, fmt.Sprintf("GC: %d cycles in %s, %s of CPU time, paused for %s (at most %s)", gc.Cycles,
			formatDuration(s.Uptime), formatDuration(gc.CPUTime), formatDuration(gc.Paused), formatDuration(gc.LongestPause)))
	} else if s.Uptime > 0 {
		writeIndented(&b, "GC: no cycles in "+formatDuration(s.Uptime))
	}
	if t := &s.Throttling; t.Periods > 0 {
		writeIndented(&b, fmt.Sprintf("CPU quota: throttled in %d of %d periods, for %s", t.Throttled, t.Periods, formatDuration(t.Time)))
	} else if s.Uptime > 0 {
		writeIndented(&b, "CPU quota: none found")
	}
	return b.String()
}

// writeStacks writes the first few stacks that have a frame of the program.
func writeStacks(b *strings.Builder, stacks []observe.Stack) {
	stacks = slices.DeleteFunc(slices.Clone(stacks), func(s observe.Stack) bool { return !slices.ContainsFunc(s.Frames, inProgram) })
	if len(stacks) == 0 {
		writeIndented(b, "No goroutine is in the code of the program; --json has all stacks.")
	}

	for _, s := range stacks[:min(len(stacks), stacksShown)] {
		writeStack(b, s)
	}
	if omitted := len(stacks) - stacksShown; omitted > 0 {
		writeIndented(b, fmt.Sprintf("Further stacks of the program: %d; --json has them.", omitted))
	}
}

func inProgram(f observe.Frame) bool { return f.Program }

// writeStack writes the function that the program has called, and the innermost frames of the program.
func writeStack(b *strings.Builder, s observe.Stack) {
	title := "running in"
	if i := slices.IndexFunc(s.Frames, inProgram); i > 0 {
		title = describeCallee(s.Frames[:i])
	}
	if s.Count > 1 {
		title = fmt.Sprintf("%d goroutines %s", s.Count, title)
	}
	writeIndented(b, title)

	// A line has an indent of 4, a function, a gap of 2 and a position.
	const functionColumns = 44
	const positionColumns = columns - 4 - functionColumns - 2

	frames := slices.DeleteFunc(slices.Clone(s.Frames), func(f observe.Frame) bool { return !f.Program })
	shown := frames[:min(len(frames), framesShown)]
	functions := make([]string, len(shown))
	width := 0
	for i, f := range shown {
		functions[i] = shorten(functionName(f), functionColumns)
		width = max(width, utf8.RuneCountInString(functions[i]))
	}

	for i, f := range shown {
		position := fmt.Sprintf("%s:%d", path.Base(f.File), f.Line)
		fmt.Fprintf(b, "    %-*s  %s\n", width, functions[i], shorten(position, positionColumns))
	}
	if len(frames) > len(shown) {
		b.WriteString("    ...\n")
	}
}

// describeCallee is given the frames that the innermost one of the program has called.
func describeCallee(frames []observe.Frame) string {
	name := functionName(frames[len(frames)-1])
	switch {
	case strings.HasPrefix(name, "runtime.asyncPreempt"): // taking the sample has interrupted it
		return "running in"
	case strings.HasPrefix(name, "runtime.chanrecv"):
		return "receiving from a channel in"
	case strings.HasPrefix(name, "runtime.chansend"):
		return "sending to a channel in"
	case name == "runtime.selectgo", name == "runtime.block":
		return "waiting at a select in"
	}
	return "in " + name + ", called by"
}

// functionName returns a name such as "loader.(*Reader).Next".
func functionName(f observe.Frame) string {
	return strings.ReplaceAll(path.Base(f.Function), "[...]", "")
}

// writeIndented writes a paragraph of a sample.
func writeIndented(b *strings.Builder, text string) { writeWrapped(b, "  ", "    ", text) }
