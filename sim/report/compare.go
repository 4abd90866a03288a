package report

import (
	"fmt"
	"io"
	"math"
	"slices"
	"text/tabwriter"

	"gonum.org/v1/gonum/stat"
	"gonum.org/v1/gonum/stat/distuv"
)

// Difference is a relative reduction in mean job completion time (JCT), with the bounds of its 95%
// confidence interval. The interval is infinite for a single pair of runs.
type Difference struct{ Mean, Low, High float64 }

// Compare returns the JCT reduction from before to after. Runs are paired by index, so the slices
// must have equal lengths. The interval uses Student's t-distribution.
func Compare(before, after []Run) Difference {
	reductions := make([]float64, len(before))
	for i := range before {
		reductions[i] = 1 - after[i].AvgJCT/before[i].AvgJCT
	}
	mean, deviation := stat.MeanStdDev(reductions, nil)
	if len(reductions) < 2 {
		return Difference{mean, math.Inf(-1), math.Inf(1)}
	}
	n := float64(len(reductions))
	half := distuv.StudentsT{Mu: 0, Sigma: 1, Nu: n - 1}.Quantile(0.975) * deviation / math.Sqrt(n)
	return Difference{mean, mean - half, mean + half}
}

func (d Difference) String() string {
	if math.IsInf(d.Low, 0) {
		return fmt.Sprintf("%.1f %%", 100*d.Mean)
	}
	return fmt.Sprintf("%.1f %% [%.1f, %.1f]", 100*d.Mean, 100*d.Low, 100*d.High)
}

// Series is a set of runs that differ only in their seeds.
type Series struct {
	Policy, Hints string
	Runs          []Run
}

// Mean returns the mean of a metric over the runs.
func (s *Series) Mean(value func(r *Run) float64) float64 {
	sum := 0.0
	for i := range s.Runs {
		sum += value(&s.Runs[i])
	}
	return sum / float64(len(s.Runs))
}

// WriteTable writes one row of mean metrics per series, with times in hours. The last column is the
// JCT reduction relative to the first series with the same policy.
func WriteTable(w io.Writer, all []Series) error {
	t := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(t, "policy\thints\tavg JCT h\tmedian\tp95\twait\tpreemptions\tutilization\tnetwork overhead\tJCT reduction")
	for i := range all {
		s := &all[i]
		hours := func(value func(r *Run) float64) float64 { return s.Mean(value) / 3600 }
		gain := ""
		if first := slices.IndexFunc(all, func(o Series) bool { return o.Policy == s.Policy }); first < i {
			gain = Compare(all[first].Runs, s.Runs).String()
		}
		fmt.Fprintf(t, "%s\t%s\t%.2f\t%.2f\t%.2f\t%.2f\t%.0f\t%.0f %%\t%.1f %%\t%s\n",
			s.Policy, s.Hints, hours(func(r *Run) float64 { return r.AvgJCT }),
			hours(func(r *Run) float64 { return r.MedianJCT }),
			hours(func(r *Run) float64 { return r.P95JCT }), hours(func(r *Run) float64 { return r.AvgWait }),
			s.Mean(func(r *Run) float64 { return float64(r.Preemptions) }),
			100*s.Mean(func(r *Run) float64 { return r.Utilization }),
			100*s.Mean(func(r *Run) float64 { return r.LostToNetwork }), gain)
	}
	return t.Flush()
}
