package bench

import (
	"slices"
	"time"

	"gonum.org/v1/gonum/stat"
)

// Quantiles holds nearest-rank percentiles of the iteration times, in microseconds. The time of an
// iteration is the maximum across ranks in Latency mode and the mean in Throughput mode.
type Quantiles struct {
	Min float64 `json:"min_us"`
	P50 float64 `json:"p50_us"`
	P95 float64 `json:"p95_us"`
	P99 float64 `json:"p99_us"`
	Max float64 `json:"max_us"`
}

// quantilesOf returns the quantiles of times, or zeros if it is empty. It does not modify times.
func quantilesOf(times []float64) Quantiles {
	if len(times) == 0 {
		return Quantiles{}
	}
	sorted := slices.Sorted(slices.Values(times))
	at := func(p float64) float64 { return stat.Quantile(p, stat.Empirical, sorted, nil) }
	return Quantiles{Min: sorted[0], P50: at(0.50), P95: at(0.95), P99: at(0.99), Max: sorted[len(sorted)-1]}
}

// Median returns the median of x, or 0 if x is empty. For an even length it averages the two middle
// values.
func Median(x []float64) float64 {
	if len(x) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(x))
	return (sorted[(len(x)-1)/2] + sorted[len(x)/2]) / 2
}

// microseconds converts d without rounding.
func microseconds(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1e3 }
