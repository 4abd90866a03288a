// Package stats holds the statistics of "arbench compare" and "arbench vs". Times are skewed and often
// bimodal, so nothing here assumes that they have a particular distribution.
package stats

import (
	"math"
	"slices"

	"golang.org/x/perf/benchmath"
)

const (
	// confidence is the level of all intervals.
	confidence = 0.95
	// minSamples is the number of samples that the interval of a median needs to reach that level.
	minSamples = 6
)

// An Estimate is a median or a mean of some samples, with its 95% confidence interval.
type Estimate struct {
	Center    float64
	Low, High float64
	// Confident reports whether there are enough samples for the interval.
	Confident bool
}

// Summarize estimates the median of samples, which must not be empty. If they are too few, Low and High are the
// smallest and the largest.
func Summarize(samples []float64) Estimate {
	summary := benchmath.AssumeNothing.Summary(newSample(samples), confidence)
	return Estimate{
		Center:    summary.Center,
		Low:       max(summary.Lo, slices.Min(samples)),
		High:      min(summary.Hi, slices.Max(samples)),
		Confident: !math.IsInf(summary.Lo, 0) && !math.IsInf(summary.Hi, 0),
	}
}

// GeometricMean estimates the geometric mean of samples, which must be positive and not empty. The interval is
// that of Student's t distribution for the mean of their logarithms.
func GeometricMean(samples []float64) Estimate {
	var logarithms []float64
	for _, x := range samples {
		logarithms = append(logarithms, math.Log(x))
	}

	summary := benchmath.AssumeNormal.Summary(newSample(logarithms), confidence)
	return Estimate{
		Center:    math.Exp(summary.Center),
		Low:       math.Exp(summary.Lo),
		High:      math.Exp(summary.Hi),
		Confident: len(samples) >= minSamples,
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
