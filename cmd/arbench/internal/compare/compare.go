package compare

import (
	"fmt"

	"golang.org/x/perf/benchmath"
)

// Options defines when a difference is significant.
type Options struct {
	// Threshold is the smallest relative change to report.
	Threshold float64 `json:"threshold"`
	// Alpha is the family-wise significance level: the accepted probability of at least one false
	// positive in the comparison.
	Alpha float64 `json:"alpha"`
}

// Default holds the defaults of arbench compare. The threshold allows for the persistent
// differences of a few percent between processes running the same program.
var Default = Options{Threshold: 0.1, Alpha: 0.001}

// Verdict classifies a change.
type Verdict string

// The verdicts.
const (
	Same   Verdict = "same" // no significant change
	Slower Verdict = "slower"
	Faster Verdict = "faster"
)

// Time is a sample median in microseconds with its 95% confidence interval. With fewer than six
// samples the interval is the sample range.
type Time struct {
	Median  float64 `json:"median_us"`
	Low     float64 `json:"low_us"`
	High    float64 `json:"high_us"`
	Samples int     `json:"samples"`
}

// Change compares the old and new times of one measurement.
type Change struct {
	Old Time `json:"old"`
	New Time `json:"new"`
	// Ratio is the new median divided by the old one.
	Ratio float64 `json:"ratio"`
	// P is the p-value of the Mann-Whitney U test.
	P       float64 `json:"p"`
	Verdict Verdict `json:"verdict"`
}

// A Row is the comparison of one result row.
type Row struct {
	Key
	OutOfPlace Change `json:"out_of_place"`
	InPlace    Change `json:"in_place"`
}

// Comparison is the result of [Compare].
type Comparison struct {
	Old         ResultSet    `json:"old"`
	New         ResultSet    `json:"new"`
	Differences []Difference `json:"differences"`
	Options
	Rows []Row `json:"rows"`
	// Slower and Faster count the changed measurements. Each row has two.
	Slower int `json:"slower"`
	Faster int `json:"faster"`
}

// Compare compares each row of old with the matching row of new. It returns an error if a row is
// missing from new or has too few samples.
func Compare(old, new ResultSet, o Options) (*Comparison, error) {
	keys, before := old.rows()
	newKeys, after := new.rows()
	if err := checkComparable(old, new, keys, newKeys); err != nil {
		return nil, err
	}
	c := &Comparison{Old: old, New: new, Differences: differences(old, new), Options: o}
	o.Alpha /= float64(2 * len(keys)) // Bonferroni correction
	for _, k := range keys {
		b, a := before[k], after[k]
		if p := minPValue(len(b.inPlace), len(a.inPlace)); p >= o.Alpha {
			return nil, fmt.Errorf("%v has %d and %d samples, too few for a significance test; "+
				"increase --repeats or compare directories of several runs", k, len(b.inPlace), len(a.inPlace))
		}
		c.Rows = append(c.Rows, Row{k, c.count(o.change(b.outOfPlace, a.outOfPlace)), c.count(o.change(b.inPlace, a.inPlace))})
	}
	return c, nil
}

func (c *Comparison) count(x Change) Change {
	switch x.Verdict {
	case Slower:
		c.Slower++
	case Faster:
		c.Faster++
	}
	return x
}

// minPValue returns the smallest p-value attainable with sample sizes n and m.
func minPValue(n, m int) float64 {
	low, high := make([]float64, n), make([]float64, m)
	for i := range low {
		low[i] = float64(i)
	}
	for i := range high {
		high[i] = float64(n + i)
	}
	return benchmath.AssumeNothing.Compare(sampleOf(low), sampleOf(high)).P
}

func sampleOf(values []float64) *benchmath.Sample {
	return benchmath.NewSample(values, &benchmath.DefaultThresholds)
}

// change compares the samples of one measurement.
func (o Options) change(old, new []float64) Change {
	before, after := sampleOf(old), sampleOf(new)
	c := Change{Old: timeOf(before), New: timeOf(after), Verdict: Same, P: benchmath.AssumeNothing.Compare(before, after).P}
	c.Ratio = c.New.Median / c.Old.Median
	switch {
	case c.P >= o.Alpha:
	case c.Ratio > 1+o.Threshold:
		c.Verdict = Slower
	case c.Ratio < 1/(1+o.Threshold):
		c.Verdict = Faster
	}
	return c
}

func timeOf(s *benchmath.Sample) Time {
	x := benchmath.AssumeNothing.Summary(s, 0.95)
	// Small samples have an infinite interval, which JSON cannot encode. Clamp it to the sorted
	// values.
	last := len(s.Values) - 1
	return Time{Median: x.Center, Low: max(x.Lo, s.Values[0]), High: min(x.Hi, s.Values[last]), Samples: len(s.Values)}
}
