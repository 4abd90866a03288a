package bench

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"text/tabwriter"

	"github.com/ringo-ccl/ringo/allreduce"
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
func combineStages(ctx context.Context, g Group, stats allreduce.Stats, n int) (*Pipeline, error) {
	values := stageValues(stats)
	if err := reduceOverRanks(ctx, g, reduce.Sum, values); err != nil {
		return nil, err
	}
	p := pipelineOf(values, float64(n*g.Size()))

	var err error
	p.Timeline, err = gather(ctx, g, stats.Last)
	return p, err
}

// stageValues flattens s so that it can be summed across ranks.
func stageValues(s allreduce.Stats) []float64 {
	values := []float64{microseconds(s.Busy), microseconds(s.Overlapped)}
	for i := range s.Time {
		values = append(values, microseconds(s.Time[i]), float64(s.Bytes[i]))
	}
	return values
}

// pipelineOf converts stageValues summed over n operations to means.
func pipelineOf(values []float64, n float64) *Pipeline {
	p := &Pipeline{Stages: []StageStats{}}
	if values[0] > 0 {
		p.Overlap = values[1] / values[0]
	}
	for i := 2; i < len(values); i += 2 {
		p.Stages = append(p.Stages, StageStats{observe.Stage(i/2 - 1).String(), values[i] / n, values[i+1] / n})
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

// stagesWidth is the minimum terminal width for showing the byte columns.
const stagesWidth = 140

// printStages prints the time per stage for each size.
func (t *Table) printStages(r *Report) {
	var text bytes.Buffer
	w := tabwriter.NewWriter(&text, 0, 8, 2, ' ', tabwriter.AlignRight)
	none := true
	wide := t.width == 0 || t.width >= stagesWidth
	for i, row := range r.Results {
		p := row.Pipeline
		if p == nil {
			return
		}
		if i == 0 {
			fmt.Fprint(w, "size\t")
			for _, s := range p.Stages {
				fmt.Fprintf(w, "%s\t", s.Stage)
				if wide {
					fmt.Fprint(w, "bytes\t")
				}
			}
			fmt.Fprintln(w, "overlap\t")
		}
		none = none && p.empty()
		fmt.Fprintf(w, "%d\t", row.Size)
		for _, s := range p.Stages {
			fmt.Fprintf(w, "%s\t", strings.TrimSpace(formatNumber(s.Time, 7)))
			if wide {
				fmt.Fprintf(w, "%.0f\t", s.Bytes)
			}
		}
		fmt.Fprintf(w, "%.0f%%\t\n", 100*p.Overlap)
	}
	if none {
		t.printComment("Stages               : none (the ranks moved no data)")
		return
	}
	_ = w.Flush() // writes to a bytes.Buffer cannot fail
	t.printComment("Time (us)%s per pipeline stage: in-place, mean across ranks, including waits for peers",
		ifElse(wide, " and bytes", ""))
	t.printComment("overlap: fraction of the time with at least two stages active")
	for line := range strings.Lines(text.String()) {
		t.printf("# %s", line)
	}
}
