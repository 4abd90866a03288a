package compare

import (
	"fmt"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/stats"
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

// measurementsPerRow counts the out-of-place and the in-place time.
const measurementsPerRow = 2

// Compare compares each row of old with the matching row of new. It returns an error if a row is
// missing from new or has too few samples.
func Compare(old, new ResultSet, o Options) (*Comparison, error) {
	oldKeys, oldSamples := old.rows()
	newKeys, newSamples := new.rows()
	if err := checkComparable(old, new, oldKeys, newKeys); err != nil {
		return nil, err
	}

	// Each measurement is another chance of a false positive, so they divide Alpha among them
	// (the Bonferroni correction).
	perMeasurement := o
	perMeasurement.Alpha /= float64(measurementsPerRow * len(oldKeys))

	c := &Comparison{Old: old, New: new, Differences: differences(old, new), Options: o}
	for _, key := range oldKeys {
		before, after := oldSamples[key], newSamples[key]
		if stats.MinPValue(len(before.inPlace), len(after.inPlace)) >= perMeasurement.Alpha {
			return nil, fmt.Errorf("%v has %d and %d samples, too few for a significance test; "+
				"increase --repeats or compare directories of several runs", key, len(before.inPlace), len(after.inPlace))
		}

		row := Row{
			Key:        key,
			OutOfPlace: perMeasurement.change(before.outOfPlace, after.outOfPlace),
			InPlace:    perMeasurement.change(before.inPlace, after.inPlace),
		}
		c.Rows = append(c.Rows, row)
		c.count(row.OutOfPlace.Verdict)
		c.count(row.InPlace.Verdict)
	}
	return c, nil
}

func (c *Comparison) count(v Verdict) {
	switch v {
	case Slower:
		c.Slower++
	case Faster:
		c.Faster++
	}
}

// change compares the samples of one measurement. o.Alpha applies to this measurement alone.
func (o Options) change(old, new []float64) Change {
	c := Change{Old: timeOf(old), New: timeOf(new), P: stats.PValue(old, new)}
	c.Ratio = c.New.Median / c.Old.Median
	c.Verdict = o.verdict(c.Ratio, c.P)
	return c
}

// verdict classifies a ratio of medians with the p-value p. Exchanging old and new exchanges Slower and
// Faster.
func (o Options) verdict(ratio, p float64) Verdict {
	switch {
	case p >= o.Alpha:
		return Same
	case ratio > 1+o.Threshold:
		return Slower
	case ratio < 1/(1+o.Threshold):
		return Faster
	}
	return Same
}

func timeOf(samples []float64) Time {
	e := stats.Summarize(samples)
	return Time{Median: e.Center, Low: e.Low, High: e.High, Samples: len(samples)}
}
