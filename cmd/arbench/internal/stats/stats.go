// Package stats holds the statistics of "arbench compare" and "arbench vs". Times are skewed and often
// bimodal, so nothing here assumes a particular distribution.
package stats

import (
	"math"
	"slices"

	"golang.org/x/perf/benchmath"
)

// confidence is the level of all intervals. It takes at least 6 samples to reach.
const confidence = 0.95

// An Estimate is the median of some samples with its 95% confidence interval.
type Estimate struct {
	Median    float64
	Low, High float64
	// Confident reports whether there are enough samples for the interval. If not, Low and High are
	// the smallest and the largest sample.
	Confident bool
}

// Summarize returns the estimate of samples, which must not be empty.
func Summarize(samples []float64) Estimate {
	summary := benchmath.AssumeNothing.Summary(newSample(samples), confidence)
	return Estimate{
		Median:    summary.Center,
		Low:       max(summary.Lo, slices.Min(samples)),
		High:      min(summary.Hi, slices.Max(samples)),
		Confident: !math.IsInf(summary.Lo, 0) && !math.IsInf(summary.Hi, 0),
	}
}

// PValue returns the p-value of the Mann-Whitney U test of two independent sets of samples.
func PValue(a, b []float64) float64 {
	return benchmath.AssumeNothing.Compare(newSample(a), newSample(b)).P
}

// MinPValue returns the smallest p-value attainable with sample sizes n and m. The test considers only
// the order of the values, so this is the p-value of any two samples that do not overlap.
func MinPValue(n, m int) float64 {
	low, high := make([]float64, n), make([]float64, m)
	for i := range low {
		low[i] = float64(i)
	}
	for i := range high {
		high[i] = float64(n + i)
	}
	return PValue(low, high)
}

func newSample(values []float64) *benchmath.Sample {
	return benchmath.NewSample(slices.Clone(values), &benchmath.DefaultThresholds) // sorts its argument
}
