package bench

import (
	"bytes"
	"fmt"
	"strings"
	"text/tabwriter"

	"github.com/ringo-ccl/ringo/allreduce"
)

// Pipeline says what the messages of an operation did, as the mean over in-place
// iterations and ranks.
type Pipeline struct {
	Stages []StageStats `json:"stages"`
	// Overlap is the share of the time, from 0 to 1, in which at least two stages were
	// at work.
	Overlap float64 `json:"overlap"`
	// Timeline is the last iteration on this rank; for WriteTimeline.
	Timeline []allreduce.Span `json:"-"`
}

// StageStats is one stage of the pipeline, such as "copy" or "send".
type StageStats struct {
	Stage string  `json:"stage"`
	Time  float64 `json:"time"`  // microseconds in which it was at work
	Bytes float64 `json:"bytes"` // that went through it
}

// stageValues are the numbers of s that are summed over the ranks.
func stageValues(s allreduce.Stats) []float64 {
	values := []float64{microseconds(s.Busy), microseconds(s.Overlapped)}
	for i := range s.Time {
		values = append(values, microseconds(s.Time[i]), float64(s.Bytes[i]))
	}
	return values
}

// pipelineOf reads stageValues that were summed over n operations.
func pipelineOf(values []float64, n float64) *Pipeline {
	p := &Pipeline{Stages: []StageStats{}}
	if values[0] > 0 {
		p.Overlap = values[1] / values[0]
	}
	for i := 2; i < len(values); i += 2 {
		p.Stages = append(p.Stages, StageStats{allreduce.Stage(i/2 - 1).String(), values[i] / n, values[i+1] / n})
	}
	return p
}

// empty says that no message was sent.
func (p *Pipeline) empty() bool {
	for _, s := range p.Stages {
		if s.Time > 0 {
			return false
		}
	}
	return true
}

// stagesWidth is how wide a terminal must be for the bytes of each stage.
const stagesWidth = 140

// stages prints what the stages took, size by size.
func (t *Table) stages(r *Report) {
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
		t.comment("Stages               : none; these ranks share memory and send no messages")
		return
	}
	_ = w.Flush() // to memory
	t.comment("Stages of an in-place operation, mean of all ranks: us in which something was there%s; waiting for the peer counts; overlap is the share of the time with at least two busy",
		ifElse(wide, ", and bytes", ""))
	for line := range strings.Lines(text.String()) {
		t.printf("# %s", line)
	}
}
