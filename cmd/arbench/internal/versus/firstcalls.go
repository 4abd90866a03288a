package versus

import (
	"math"

	"github.com/ringo-ccl/ringo/bench"
)

// firstCalls holds the cost of the calls that precede the timed ones, for one configuration in one job.
//
// It covers all cases together. They reuse the same processes and buffers, so a cost that arises only
// once falls on whichever case happens to run first.
type firstCalls struct {
	Job
	Library string `json:"library"` // and configuration

	// The medians over all samples.
	Time   float64 `json:"first_us"`
	Factor float64 `json:"first_factor"` // the first call's time divided by the median of the timed calls

	// LongestDelay is the most by which a first call or a call of a warm-up exceeded the median of the
	// timed calls, in microseconds.
	LongestDelay extreme `json:"longest_delay"`
}

// firstCalls returns an entry for each contender that has a sample.
func (r *Results) firstCalls() []firstCalls {
	var list []firstCalls
	for _, c := range r.contenders() {
		if len(c.samples) > 0 {
			list = append(list, c.firstCalls())
		}
	}
	return list
}

func (c *contender) firstCalls() firstCalls {
	var times, factors []float64
	longest := extreme{Value: math.Inf(-1)}
	for _, k := range c.cases {
		for _, sample := range c.samples[k] {
			times = append(times, sample.First)
			factors = append(factors, sample.First/sample.Median)
			if delay := max(sample.First, sample.SlowestWarmUp) - sample.Median; delay > longest.Value {
				longest = extreme{k, delay}
			}
		}
	}
	longest.Value = max(longest.Value, 0)

	return firstCalls{
		Job:          c.job,
		Library:      c.String(),
		Time:         bench.Median(times),
		Factor:       bench.Median(factors),
		LongestDelay: longest,
	}
}
