package bench

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"gonum.org/v1/gonum/stat"
)

// Percentile names a time among those of all iterations: "p99.9" is the smallest that at
// least 99.9 percent of them do not exceed; "min" and "max" are the ends.
type Percentile string

// DefaultPercentiles are those that most people ask for.
func DefaultPercentiles() []Percentile { return []Percentile{"p50", "p95", "p99", "max"} }

// ParsePercentiles reads names separated by commas; 99.9 stands for p99.9, and all for
// DefaultPercentiles.
func ParsePercentiles(text string) (list []Percentile, err error) {
	if text == "all" {
		return DefaultPercentiles(), nil
	}
	for word := range strings.SplitSeq(text, ",") {
		p := Percentile(strings.TrimSpace(word))
		if _, err := strconv.ParseFloat(string(p), 64); err == nil {
			p = "p" + p
		}
		if fraction, err := p.fraction(); err != nil || !(fraction >= 0 && fraction <= 1) {
			return nil, fmt.Errorf("%q is no percentile; give min, max, or p and a number up to 100, as in p50,p99.9,max", word)
		}
		if !slices.Contains(list, p) {
			list = append(list, p)
		}
	}
	return list, nil
}

// fraction is the part of the iterations that p covers, from 0 to 1.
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
	return strconv.ParseFloat(number+"e-2", 64) // exactly, where a division would round
}

// percentilesOf finds each of list in times; no times give zeros.
func percentilesOf(times []float64, list []Percentile) map[Percentile]float64 {
	if len(list) == 0 {
		return nil
	}
	found := map[Percentile]float64{}
	sorted := slices.Sorted(slices.Values(times))
	for _, p := range list {
		if fraction, err := p.fraction(); err == nil && len(sorted) > 0 {
			found[p] = stat.Quantile(fraction, stat.Empirical, sorted, nil)
		}
	}
	return found
}
