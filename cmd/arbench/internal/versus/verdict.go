package versus

import (
	"cmp"
	"math"
	"slices"

	"golang.org/x/perf/benchmath"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// confidence is the level of all intervals. It takes at least 6 rounds to reach.
const confidence = 0.95

// Verdicts.
const (
	ahead     = "ahead"
	behind    = "behind"
	undecided = "undecided"
)

// A ratio compares one peer configuration with Ringo in one case.
type ratio struct {
	Peer   string  `json:"peer"`
	Time   float64 `json:"peer_us"`
	Median float64 `json:"ratio"` // over rounds, of the peer's time divided by Ringo's
	// Low and High bound a distribution-free confidence interval for Median. They are 0 if there are
	// too few rounds.
	Low    float64 `json:"low,omitempty"`
	High   float64 `json:"high,omitempty"`
	Rounds int     `json:"rounds"`
}

func (q ratio) hasInterval() bool { return q.High > 0 }

// A cell compares Ringo with all peers in one case.
type cell struct {
	workload.Case
	Time       float64 `json:"ringo_us"`
	LowerBound float64 `json:"lower_bound_us,omitempty"`
	Verdict    string  `json:"verdict"`
	Ratios     []ratio `json:"ratios"` // lowest first; the first is the ratio of the cell
}

// A table holds the cells of one job and memory kind. Its statistics cover the cells with a ratio.
type table struct {
	Job
	Memory    string         `json:"memory"`
	Placement placement      `json:"placement"`
	Compared  int            `json:"compared"`
	Min       float64        `json:"min_ratio"`
	MinCase   workload.Case  `json:"min_case"`
	GeoMean   float64        `json:"geomean_ratio"`
	Verdicts  map[string]int `json:"verdicts"`
	Cells     []cell         `json:"cells"`
}

// time returns the statistic by which samples are compared.
func (r *Results) time(sample workload.Result) float64 {
	if r.config.Options.Mode == bench.Throughput {
		return sample.Mean
	}
	return sample.Median
}

// median returns the median time over all rounds, or 0 if there is no sample.
func (r *Results) median(c *contender, k workload.Case) float64 {
	var times []float64
	for _, sample := range c.samples[k] {
		times = append(times, r.time(sample))
	}
	return bench.Median(times)
}

// ratio pairs the samples of peer and own by round. It reports false if there is no pair, or if
// their placements differ.
func (r *Results) ratio(peer, own *contender, k workload.Case) (ratio, bool) {
	var values []float64
	for round, theirs := range peer.samples[k] {
		if ours, ok := own.samples[k][round]; ok {
			values = append(values, r.time(theirs)/r.time(ours))
		}
	}
	if len(values) == 0 || peer.placement.match(own.placement) != nil {
		return ratio{}, false
	}

	q := ratio{Peer: peer.String(), Time: r.median(peer, k), Median: bench.Median(values), Rounds: len(values)}
	sample := benchmath.NewSample(values, &benchmath.DefaultThresholds)
	summary := benchmath.AssumeNothing.Summary(sample, confidence)
	enoughRounds := !math.IsInf(summary.Lo, 0) && !math.IsInf(summary.Hi, 0)
	if enoughRounds {
		q.Low, q.High = summary.Lo, summary.Hi
	}
	return q, true
}

// compare judges own against the peers in job.
func (r *Results) compare(job []*contender, own *contender, k workload.Case) cell {
	c := cell{Case: k, Time: r.median(own, k)}
	supporting := map[string]bool{} // libraries that support k
	measured := map[string]bool{}   // those of them that have a result in some configuration
	for _, other := range job {
		if other.library == machine {
			c.LowerBound = r.median(other, k)
		}
		if !other.isPeer() || !slices.Contains(other.cases, k) {
			continue
		}

		supporting[other.library] = true
		if q, ok := r.ratio(other, own, k); ok {
			measured[other.library] = true
			c.Ratios = append(c.Ratios, q)
		}
	}

	slices.SortStableFunc(c.Ratios, func(a, b ratio) int { return cmp.Compare(a.Median, b.Median) })
	complete := len(measured) > 0 && len(measured) == len(supporting)
	c.Verdict = verdict(c.Ratios, c.Time, complete)
	return c
}

// verdict judges Ringo, whose median time is ownTime. It is behind if any interval lies below 1. It is
// ahead if every interval lies above 1, its time is the lowest, and the comparison is complete: every
// library that supports the case has a result.
func verdict(ratios []ratio, ownTime float64, complete bool) string {
	leadsAll := true
	for _, q := range ratios {
		if q.hasInterval() && q.High < 1 {
			return behind
		}
		mayBeFaster := q.Low <= 1 || q.Time <= ownTime // Low is 0 if there is no interval
		if mayBeFaster {
			leadsAll = false
		}
	}

	if leadsAll && complete {
		return ahead
	}
	return undecided
}

// table compares own with the peers in job in each of its cases.
func (r *Results) table(job []*contender, own *contender) table {
	t := table{Job: own.job, Memory: own.config, Placement: own.placement, Verdicts: map[string]int{}}
	var logSum float64
	for _, k := range own.cases {
		c := r.compare(job, own, k)
		t.Cells = append(t.Cells, c)
		if len(c.Ratios) == 0 {
			continue
		}

		lowest := c.Ratios[0].Median
		if t.Compared == 0 || lowest < t.Min {
			t.Min = lowest
			t.MinCase = k
		}
		t.Compared++
		t.Verdicts[c.Verdict]++
		logSum += math.Log(lowest)
	}

	if t.Compared > 0 {
		t.GeoMean = math.Exp(logSum / float64(t.Compared))
	}
	return t
}

// tables returns a table for each of Ringo's configurations in each job.
func (r *Results) tables() []table {
	var tables []table
	for _, job := range r.jobs {
		for _, own := range job {
			if own.library == ringo {
				tables = append(tables, r.table(job, own))
			}
		}
	}
	return tables
}
