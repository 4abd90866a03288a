package compare

import (
	"fmt"

	"golang.org/x/perf/benchmath"
)

// Options say what counts as a change.
type Options struct {
	// Threshold is the smallest change that counts, as a share of the old time.
	Threshold float64 `json:"threshold"`
	// Alpha is how likely it may be that at least one row of a comparison is called slower
	// or faster by chance.
	Alpha float64 `json:"alpha"`
}

// Default are the options that arbench compare starts with: two processes of one program
// often differ by some percent, for as long as they run.
var Default = Options{Threshold: 0.1, Alpha: 0.001}

// Verdict says what became of a time.
type Verdict string

// The verdicts.
const (
	Same   Verdict = "same" // no change that counts
	Slower Verdict = "slower"
	Faster Verdict = "faster"
)

// Time is a median over samples, in microseconds, with its confidence interval at 95 %: of fewer
// than six samples, from the least to the largest.
type Time struct {
	Median  float64 `json:"median_us"`
	Low     float64 `json:"low_us"`
	High    float64 `json:"high_us"`
	Samples int     `json:"samples"`
}

// Change is what became of one row's time with one placement.
type Change struct {
	Old Time `json:"old"`
	New Time `json:"new"`
	// Ratio is the new median by the old one.
	Ratio float64 `json:"ratio"`
	// P is the chance of samples that differ as much where nothing has changed.
	P       float64 `json:"p"`
	Verdict Verdict `json:"verdict"`
}

// Row compares one row of the results.
type Row struct {
	Key
	OutOfPlace Change `json:"out_of_place"`
	InPlace    Change `json:"in_place"`
}

// Comparison is what became of all rows.
type Comparison struct {
	Old         ResultSet    `json:"old"`
	New         ResultSet    `json:"new"`
	Differences []Difference `json:"differences"`
	Options
	Rows []Row `json:"rows"`
	// Slower and Faster count the times that changed, of two in each row.
	Slower int `json:"slower"`
	Faster int `json:"faster"`
}

// Compare compares the rows of old with those of new, which must have them all. Its error
// says why they cannot be compared.
func Compare(old, new ResultSet, o Options) (*Comparison, error) {
	keys, before := old.rows()
	newKeys, after := new.rows()
	if err := checkComparable(old, new, keys, newKeys); err != nil {
		return nil, err
	}
	c := &Comparison{Old: old, New: new, Differences: differences(old, new), Options: o}
	o.Alpha /= float64(2 * len(keys)) // Bonferroni: each of so many tests may be wrong
	for _, k := range keys {
		b, a := before[k], after[k]
		if p := minPValue(len(b.inPlace), len(a.inPlace)); p >= o.Alpha {
			return nil, fmt.Errorf("%v was measured at %d and %d moments, too few to tell a change from chance; measure with more --repeats, or give folders with the results of several runs", k, len(b.inPlace), len(a.inPlace))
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

// minPValue is the P of n and m samples that do not overlap.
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

// change compares the samples of one time.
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
	last := len(s.Values) - 1 // they are sorted; the interval of a few has no ends, which JSON cannot say
	return Time{Median: x.Center, Low: max(x.Lo, s.Values[0]), High: min(x.Hi, s.Values[last]), Samples: len(s.Values)}
}
