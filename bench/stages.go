package bench

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// Pipeline holds per-stage statistics of one operation, averaged over ranks and in-place
// iterations.
type Pipeline struct {
	Stages []StageStats `json:"stages"`
	// Overlap is the fraction of the busy time during which at least two stages were active.
	Overlap float64 `json:"overlap"`
	// Timeline holds the last iteration of every rank, on rank 0; package chart draws it.
	Timeline []*observe.Record `json:"-"`
}

// StageStats describes one pipeline stage, such as "copy" or "send".
type StageStats struct {
	Stage string  `json:"stage"`
	Time  float64 `json:"time"`  // active time in microseconds
	Bytes float64 `json:"bytes"` // bytes processed
}

// combineStages averages this rank's statistics of n iterations with those of the other ranks.
func combineStages(ctx context.Context, g Group, stats observe.Stats, n int) (*Pipeline, error) {
	values := stageValues(stats)
	if err := reduceOverRanks(ctx, g, reduce.Sum, values); err != nil {
		return nil, err
	}
	p := pipelineOf(values, float64(n*g.Size()))

	var err error
	p.Timeline, err = gather(ctx, g, stats.Last)
	return p, err
}

// stageValues flattens s so that it can be summed across ranks: the busy and the overlapped time,
// followed by the time and the bytes of each stage.
func stageValues(s observe.Stats) []float64 {
	values := []float64{microseconds(s.Busy), microseconds(s.Overlapped)}
	for i := range s.Time {
		values = append(values, microseconds(s.Time[i]), float64(s.Bytes[i]))
	}
	return values
}

// pipelineOf converts stageValues summed over n operations to means.
func pipelineOf(values []float64, n float64) *Pipeline {
	busy, overlapped := values[0], values[1]
	perStage := values[2:]

	p := &Pipeline{Stages: []StageStats{}}
	if busy > 0 {
		p.Overlap = overlapped / busy
	}
	for i := range len(perStage) / 2 {
		p.Stages = append(p.Stages, StageStats{
			Stage: observe.Stage(i).String(),
			Time:  perStage[2*i] / n,
			Bytes: perStage[2*i+1] / n,
		})
	}
	return p
}

// empty reports whether no stage was active.
func (p *Pipeline) empty() bool {
	for _, s := range p.Stages {
		if s.Time > 0 {
			return false
		}
	}
	return true
}

// extraStages explains the stages other than the five of the pipeline. The table shows one only if it
// was active.
var extraStages = map[string]string{
	observe.Deregistering.String(): "releasing memory that was registered for one call",
	observe.Fetching.String():      "copying between the ranks of a host",
	observe.Waiting.String():       "waiting for a rank of the same host",
}

// printStages prints the time per stage for each size, if the run collected it.
func (t *Table) printStages(r *Report) {
	if len(r.Results) == 0 || slices.ContainsFunc(r.Results, func(row Result) bool { return row.Pipeline == nil }) {
		return
	}
	anyActive := slices.ContainsFunc(r.Results, func(row Result) bool { return !row.Pipeline.empty() })
	if !anyActive {
		t.printComment("Stages               : none (the ranks moved no data)")
		return
	}

	stages := stagesToShow(r.Results)
	showBytes := true
	lines := formatStages(r.Results, stages, showBytes)
	if t.width > 0 && len(lines[0]) > t.width { // all lines have the same length
		showBytes = false
		lines = formatStages(r.Results, stages, showBytes)
	}

	t.printComment("Time (us)%s per pipeline stage: in-place, mean across ranks, including waits for peers",
		ifElse(showBytes, " and bytes", ""))
	for _, stage := range stages {
		if meaning, extra := extraStages[stage]; extra {
			t.printComment("%s: %s", stage, meaning)
		}
	}
	t.printComment("overlap: fraction of the time with at least two stages active")
	for _, line := range lines {
		t.printf("%s\n", line)
	}
}

// stagesToShow returns the names of the five pipeline stages, and of the extra stages that were active
// in some row.
func stagesToShow(rows []Result) []string {
	var names []string
	for i, s := range rows[0].Pipeline.Stages {
		_, extra := extraStages[s.Stage]
		active := slices.ContainsFunc(rows, func(row Result) bool { return row.Pipeline.Stages[i].Time > 0 })
		if active || !extra {
			names = append(names, s.Stage)
		}
	}
	return names
}

// formatStages returns the heading and the rows of a table of the named stages, as aligned "#" lines.
func formatStages(rows []Result, stages []string, showBytes bool) []string {
	var text bytes.Buffer
	w := tabwriter.NewWriter(&text, 0, 8, 2, ' ', tabwriter.AlignRight)
	writeStageHeading(w, stages, showBytes)
	for _, row := range rows {
		writeStageRow(w, row, stages, showBytes)
	}
	_ = w.Flush() // writes to a bytes.Buffer cannot fail

	var lines []string
	for line := range strings.Lines(text.String()) {
		lines = append(lines, "#"+strings.TrimSuffix(line, "\n"))
	}
	return lines
}

func writeStageHeading(w io.Writer, stages []string, showBytes bool) {
	fmt.Fprint(w, "size\t")
	for _, stage := range stages {
		fmt.Fprintf(w, "%s\t", stage)
		if showBytes {
			fmt.Fprint(w, "bytes\t")
		}
	}
	fmt.Fprintln(w, "overlap\t")
}

func writeStageRow(w io.Writer, row Result, stages []string, showBytes bool) {
	fmt.Fprintf(w, "%d\t", row.Size)
	for _, s := range row.Pipeline.Stages {
		if !slices.Contains(stages, s.Stage) {
			continue
		}
		fmt.Fprintf(w, "%s\t", formatTime(s.Time))
		if showBytes {
			fmt.Fprintf(w, "%.0f\t", s.Bytes)
		}
	}
	fmt.Fprintf(w, "%.0f%%\t\n", 100*row.Pipeline.Overlap)
}
