package report

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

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
	Policy string
	Hints  string // a hint level, [BestRule] or [FreeNetwork]
	Runs   []Run
}

// Labels of the series against which hints are judged.
const (
	BestRule    = "best rule"    // the best placement that uses no hints
	FreeNetwork = "free network" // communication takes no time
)

// noHints is the hint level of a policy's own placement.
const noHints = "none"

// KeepBestRules leaves one [BestRule] series for each policy that has a [FreeNetwork] series, and none
// for the others. The candidates are the policy's BestRule series and its series without hints. The one
// with the lowest mean JCT is put directly before the free network.
//
// A policy's series must be adjacent and end with the free network.
func KeepBestRules(all []Series) []Series {
	var kept []Series
	for _, s := range all {
		if s.Hints == FreeNetwork {
			if best, ok := bestRule(all, s.Policy); ok {
				kept = append(kept, best)
			}
		}
		if s.Hints != BestRule {
			kept = append(kept, s)
		}
	}
	return kept
}

// bestRule returns a copy of the policy's best series without hints, labeled [BestRule].
func bestRule(all []Series, policy string) (best Series, ok bool) {
	jct := func(r *Run) float64 { return r.AvgJCT }
	for _, s := range all {
		competes := s.Policy == policy && (s.Hints == BestRule || s.Hints == noHints)
		if competes && (!ok || s.Mean(jct) < best.Mean(jct)) {
			best = s
			ok = true
		}
	}

	best.Hints = BestRule
	best.Runs = slices.Clone(best.Runs)
	for i := range best.Runs {
		best.Runs[i].Hints = BestRule
	}
	return best, ok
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

// WriteTable writes the mean metrics of each series in two tables of at most 80 columns: the times in
// hours, and the use of the cluster. The JCT reduction is relative to the first series with the same policy.
// If there are [BestRule] series, a third table gives the reductions relative to them.
func WriteTable(w io.Writer, all []Series) error {
	var b strings.Builder

	const timesFormat = "%-14s %9s %8s %8s %8s  %s"
	fmt.Fprintf(&b, timesFormat+"\n", firstHeading, "avg JCT h", "median", "p95", "wait", "JCT reduction")
	writeRows(&b, all, func(i int, label string) string {
		s := &all[i]
		hours := func(seconds func(*Run) float64) string { return fmt.Sprintf("%.2f", s.Mean(seconds)/secondsPerHour) }
		return fmt.Sprintf(timesFormat, label,
			hours(func(r *Run) float64 { return r.AvgJCT }),
			hours(func(r *Run) float64 { return r.MedianJCT }),
			hours(func(r *Run) float64 { return r.P95JCT }),
			hours(func(r *Run) float64 { return r.AvgWait }),
			formatReduction(all, i))
	})

	const usageFormat = "%-14s  %-17s %12s %12s %17s"
	fmt.Fprintf(&b, "\n"+usageFormat+"\n", firstHeading, "placement", "preemptions", "utilization", "network overhead")
	writeRows(&b, all, func(i int, label string) string {
		s := &all[i]
		return fmt.Sprintf(usageFormat, label, s.Runs[0].Placement,
			fmt.Sprintf("%.0f", s.Mean(func(r *Run) float64 { return float64(r.Preemptions) })),
			fmt.Sprintf("%.0f %%", 100*s.Mean(func(r *Run) float64 { return r.Utilization })),
			fmt.Sprintf("%.1f %%", 100*s.Mean(func(r *Run) float64 { return r.LostToNetwork })))
	})

	writeGainsOverRules(&b, all)

	_, err := io.WriteString(w, b.String())
	return err
}

// writeGainsOverRules compares hints and the free network with the best rule of their policy.
func writeGainsOverRules(b *strings.Builder, all []Series) {
	rules := map[string][]Run{}
	for _, s := range all {
		if s.Hints == BestRule {
			rules[s.Policy] = s.Runs
		}
	}
	if len(rules) == 0 {
		return
	}

	compared := slices.DeleteFunc(slices.Clone(all), func(s Series) bool {
		return rules[s.Policy] == nil || s.Hints == BestRule || s.Hints == noHints
	})
	const format = "%-14s  %s"
	fmt.Fprintf(b, "\n"+format+"\n", firstHeading, "JCT reduction from the best rule")
	writeRows(b, compared, func(i int, label string) string {
		return fmt.Sprintf(format, label, Compare(rules[compared[i].Policy], compared[i].Runs))
	})
}

const firstHeading = "policy, hints"

// writeRows writes the result of row for each series. A policy can have many options, so it gets a line of
// its own above its hint levels.
func writeRows(b *strings.Builder, all []Series, row func(i int, label string) string) {
	for i, s := range all {
		if i == 0 || s.Policy != all[i-1].Policy {
			fmt.Fprintln(b, s.Policy)
		}
		fmt.Fprintln(b, strings.TrimRight(row(i, "  "+s.Hints), " "))
	}
}

// formatReduction compares series i with the first one of its policy, or returns "" if it is that one.
func formatReduction(all []Series, i int) string {
	baseline := slices.IndexFunc(all, func(other Series) bool { return other.Policy == all[i].Policy })
	if baseline == i {
		return ""
	}
	return Compare(all[baseline].Runs, all[i].Runs).String()
}
