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

const secondsPerHour = 3600

// Interval is a mean with the bounds of its 95% confidence interval, which are infinite for a single
// sample.
type Interval struct{ Mean, Low, High float64 }

// meanOf returns the mean of samples. The interval uses Student's t-distribution.
func meanOf(samples []float64) Interval {
	mean, deviation := stat.MeanStdDev(samples, nil)
	if len(samples) < 2 {
		return Interval{Mean: mean, Low: math.Inf(-1), High: math.Inf(1)}
	}

	n := float64(len(samples))
	distribution := distuv.StudentsT{Mu: 0, Sigma: 1, Nu: n - 1}
	critical := distribution.Quantile(0.975) // leaves 2.5% on each side
	margin := critical * deviation / math.Sqrt(n)
	return Interval{Mean: mean, Low: mean - margin, High: mean + margin}
}

// Difference is a relative reduction in mean job completion time (JCT).
type Difference Interval

// Compare returns the JCT reduction from before to after: one minus the geometric mean of the
// ratios, so that halving and doubling cancel. Runs are paired by index, so the slices must have
// equal lengths.
func Compare(before, after []Run) Difference {
	const minJCT = 1e-9 // keeps the logarithm finite
	logRatios := make([]float64, len(before))
	for i := range before {
		ratio := max(after[i].AvgJCT, minJCT) / max(before[i].AvgJCT, minJCT)
		logRatios[i] = math.Log(ratio)
	}

	// The highest ratio is the lowest reduction, so the bounds change places.
	logRatio := meanOf(logRatios)
	return Difference{
		Mean: 1 - math.Exp(logRatio.Mean),
		Low:  1 - math.Exp(logRatio.High),
		High: 1 - math.Exp(logRatio.Low),
	}
}

// Percent returns d in percent.
func (d Difference) Percent() Interval {
	return Interval{Mean: 100 * d.Mean, Low: 100 * d.Low, High: 100 * d.High}
}

// String formats d in percent, with its confidence interval unless there was only one pair of runs.
func (d Difference) String() string {
	percent := d.Percent()
	if math.IsInf(d.Low, 0) {
		return fmt.Sprintf("%.1f %%", percent.Mean)
	}
	return fmt.Sprintf("%.1f %% [%.1f, %.1f]", percent.Mean, percent.Low, percent.High)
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

// Unstable returns the number of runs whose queue kept growing.
func (s *Series) Unstable() (runs int) {
	for i := range s.Runs {
		if s.Runs[i].Unstable {
			runs++
		}
	}
	return runs
}

// WriteTable writes one row of mean metrics per series, with times in hours. The last column is the
// JCT reduction relative to the first series with the same policy.
func WriteTable(w io.Writer, all []Series) error {
	table := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(table, "policy\thints\tplacement\t"+
		"avg JCT h\tmedian\tp95\twait\tpreemptions\tutilization\tnetwork overhead\tJCT reduction")

	for i, s := range all {
		reduction := ""
		baseline := slices.IndexFunc(all, func(other Series) bool { return other.Policy == s.Policy })
		if baseline < i {
			reduction = Compare(all[baseline].Runs, s.Runs).String()
		}

		fmt.Fprintf(table, "%s\t%s\t%s\t%.2f\t%.2f\t%.2f\t%.2f\t%.0f\t%.0f %%\t%.1f %%\t%s\n",
			s.Policy,
			s.Hints,
			s.Runs[0].Placement,
			s.Mean(func(r *Run) float64 { return r.AvgJCT })/secondsPerHour,
			s.Mean(func(r *Run) float64 { return r.MedianJCT })/secondsPerHour,
			s.Mean(func(r *Run) float64 { return r.P95JCT })/secondsPerHour,
			s.Mean(func(r *Run) float64 { return r.AvgWait })/secondsPerHour,
			s.Mean(func(r *Run) float64 { return float64(r.Preemptions) }),
			100*s.Mean(func(r *Run) float64 { return r.Utilization }),
			100*s.Mean(func(r *Run) float64 { return r.LostToNetwork }),
			reduction)
	}
	return table.Flush()
}
