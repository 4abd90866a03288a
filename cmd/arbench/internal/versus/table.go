package versus

import (
	"cmp"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/stats"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

const (
	// lossRatio is the ratio below which a cell counts as a clear loss.
	lossRatio = 0.8
	// worstCells is the number of cells that a summary names.
	worstCells = 3
)

// A table holds the cells of one job, memory kind, kind of data and distance.
type table struct {
	Job
	Memory string        `json:"memory"`
	Data   workload.Data `json:"data"`
	distance
	Placement placement `json:"placement"`
	Summary   summary   `json:"summary"`
	Cells     []cell    `json:"cells"`
}

// A summary holds the statistics of cells. Those of the ratios are 0 if no cell has one.
type summary struct {
	Cells    int `json:"cells"`
	Compared int `json:"compared"` // cells with a ratio

	GeoMean       float64        `json:"geomean_ratio"`
	Low           float64        `json:"geomean_low,omitempty"`  // of its confidence interval; 0 if there are too few cells
	High          float64        `json:"geomean_high,omitempty"` // likewise
	LowerQuartile float64        `json:"lower_quartile"`
	UpperQuartile float64        `json:"upper_quartile"`
	Losses        int            `json:"losses"` // cells below lossRatio
	Worst         []extreme      `json:"worst"`
	Verdicts      map[string]int `json:"verdicts"`

	// The medians of the cells' [ratio.Rounds] and [ratio.Noise].
	Rounds float64 `json:"rounds"`
	Noise  float64 `json:"noise"`

	// The geometric mean and the lowest of the cells' speedups over the baseline, if there is one.
	Speedup      float64   `json:"geomean_speedup,omitempty"`
	WorstSpeedup []extreme `json:"worst_speedups,omitempty"`
}

// An extreme is the ratio, the speedup or the delay of one case.
type extreme struct {
	workload.Case
	Value float64 `json:"value"`
}

func summarize(cells []cell) summary {
	s := summary{Cells: len(cells), Verdicts: map[string]int{}}
	var ratios, speedups []extreme
	var rounds, noise []float64
	for _, c := range cells {
		if c.Speedup > 0 {
			speedups = append(speedups, extreme{c.Case, c.Speedup})
		}
		if !c.hasRatio() {
			continue
		}

		lowest := c.Ratios[0]
		ratios = append(ratios, extreme{c.Case, lowest.Median})
		rounds = append(rounds, float64(lowest.Rounds))
		noise = append(noise, lowest.Noise)
		s.Verdicts[c.Verdict]++
		if lowest.Median < lossRatio {
			s.Losses++
		}
	}

	byValue := func(a, b extreme) int { return cmp.Compare(a.Value, b.Value) }
	if len(speedups) > 0 {
		slices.SortStableFunc(speedups, byValue)
		s.Speedup = geometricMean(speedups).Center
		s.WorstSpeedup = speedups[:min(worstCells, len(speedups))]
	}
	if n := len(ratios); n > 0 {
		slices.SortStableFunc(ratios, byValue)
		s.Compared = n
		mean := geometricMean(ratios)
		s.GeoMean = mean.Center
		if mean.Confident {
			s.Low, s.High = mean.Low, mean.High
		}
		s.LowerQuartile = ratios[n/4].Value
		s.UpperQuartile = ratios[n-1-n/4].Value
		s.Worst = ratios[:min(worstCells, n)]
		s.Rounds = bench.Median(rounds)
		s.Noise = bench.Median(noise)
	}
	return s
}

// geometricMean treats the cases as a random sample, so its interval covers the draw of the sizes and the noise.
func geometricMean(list []extreme) stats.Estimate {
	var values []float64
	for _, x := range list {
		values = append(values, x.Value)
	}
	return stats.GeometricMean(values)
}

// samples returns the samples of all contenders.
func (r *Results) samples() []workload.Result {
	var all []workload.Result
	for _, c := range r.contenders() {
		for _, byRound := range c.samples {
			for _, sample := range byRound {
				all = append(all, sample)
			}
		}
	}
	return all
}

// views returns a view for each distance at which own can have samples.
func (r *Results) views(own *contender, all distances) []view {
	mode := r.config.Options.Mode
	if !own.measuresDistance || len(all) == 0 {
		return []view{{mode: mode}}
	}

	var views []view
	for _, d := range all {
		views = append(views, view{mode: mode, distance: d, all: all})
	}
	return views
}

// tables returns the tables of each of Ringo's configurations in each job.
func (r *Results) tables() []table {
	all := findDistances(r.samples())

	var tables []table
	for _, job := range r.jobs {
		for _, own := range job {
			if own.library != ringo {
				continue
			}
			for _, data := range r.config.kindsOfData() {
				for _, v := range r.views(own, all) {
					tables = append(tables, r.table(job, own, data, v))
				}
			}
		}
	}
	return tables
}

// table compares own with the peers in job in each of its cases with the given data.
func (r *Results) table(job []*contender, own *contender, data workload.Data, v view) table {
	t := table{Job: own.job, Memory: own.config, Data: data, distance: v.distance, Placement: own.placement}
	var summarized []cell
	for _, k := range own.cases {
		if k.Data != data {
			continue
		}

		c := v.compare(job, own, k, r.config.lowerBound(own.job, k))
		if reason := r.config.Network.findOverload(job, k); reason != nil {
			c.withhold(reason)
		}

		t.Cells = append(t.Cells, c)
		if reportedAlone := slices.Contains(r.config.Selected, k); !reportedAlone {
			summarized = append(summarized, c)
		}
	}
	t.Summary = summarize(summarized)
	return t
}
