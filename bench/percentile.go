package bench

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"gonum.org/v1/gonum/stat"
)

// Percentile names a nearest-rank percentile of the iteration times, such as "p99.9", "min" or
// "max".
type Percentile string

// DefaultPercentiles returns p50, p95, p99 and max.
func DefaultPercentiles() []Percentile { return []Percentile{"p50", "p95", "p99", "max"} }

// ParsePercentiles parses a comma-separated list of percentiles. The "p" prefix is optional, and
// "all" selects [DefaultPercentiles].
func ParsePercentiles(text string) ([]Percentile, error) {
	if text == "all" {
		return DefaultPercentiles(), nil
	}

	var list []Percentile
	for word := range strings.SplitSeq(text, ",") {
		p := Percentile(strings.TrimSpace(word))
		if _, err := strconv.ParseFloat(string(p), 64); err == nil { // a bare number
			p = "p" + p
		}
		if !p.valid() {
			return nil, fmt.Errorf("invalid percentile %q: want min, max or p0 to p100, as in p50,p99.9,max", word)
		}
		if !slices.Contains(list, p) {
			list = append(list, p)
		}
	}
	return list, nil
}

func (p Percentile) valid() bool {
	fraction, err := p.fraction()
	return err == nil && fraction >= 0 && fraction <= 1
}

// fraction returns p as a quantile between 0 and 1.
func (p Percentile) fraction() (float64, error) {
	switch p {
	case "min":
		return 0, nil
	case "max":
		return 1, nil
	}

	number, ok := strings.CutPrefix(string(p), "p")
	if !ok {
		return 0, strconv.ErrSyntax
	}
	return strconv.ParseFloat(number+"e-2", 64) // dividing by 100 would round twice
}

// percentilesOf returns the listed percentiles of times. The map is empty if times is.
func percentilesOf(times []float64, list []Percentile) map[Percentile]float64 {
	if len(list) == 0 {
		return nil
	}
	found := map[Percentile]float64{}
	if len(times) == 0 {
		return found
	}

	sorted := slices.Sorted(slices.Values(times))
	for _, p := range list {
		if fraction, err := p.fraction(); err == nil {
			found[p] = nearestRank(sorted, fraction)
		}
	}
	return found
}

// nearestRank returns the smallest value that at least the given fraction of the values do not exceed.
func nearestRank(sorted []float64, fraction float64) float64 {
	return stat.Quantile(fraction, stat.Empirical, sorted, nil)
}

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
	return Quantiles{
		Min: sorted[0],
		P50: nearestRank(sorted, 0.50),
		P95: nearestRank(sorted, 0.95),
		P99: nearestRank(sorted, 0.99),
		Max: sorted[len(sorted)-1],
	}
}

// Median returns the median of x, or 0 if x is empty. For an even length it averages the two middle
// values.
func Median(x []float64) float64 {
	if len(x) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(x))
	lower, upper := sorted[(len(x)-1)/2], sorted[len(x)/2] // the same value if the length is odd
	return (lower + upper) / 2
}

// microseconds converts d without rounding.
func microseconds(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1e3 }
