package versus

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/stats"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// Verdicts.
const (
	ahead     = "ahead"
	behind    = "behind"
	undecided = "undecided"
	noVerdict = "none" // the machine did not carry the emulated network
)

// A callRange is the range of single calls over all rounds, in microseconds. It omits the slowest 1% of the
// calls of a round that has 100 or more.
type callRange struct {
	Fastest float64 `json:"fastest_us"`
	Slowest float64 `json:"slowest_us"`
}

// A share is the lower bound divided by a time, as the median over rounds. It is zero without a bound.
type share struct {
	Median float64 `json:"median"`
	// Low and High bound its confidence interval. They are 0 if there are too few rounds.
	Low  float64 `json:"low,omitempty"`
	High float64 `json:"high,omitempty"`
}

// A ratio compares one peer configuration with Ringo in one case.
type ratio struct {
	Peer   string    `json:"peer"`
	Time   float64   `json:"peer_us"`
	Spread callRange `json:"peer_spread"`
	Share  share     `json:"peer_share,omitzero"`
	Median float64   `json:"ratio,omitempty"` // over rounds, of the peer's time divided by Ringo's
	// Low and High bound a distribution-free confidence interval for Median. They are 0 if there are
	// too few rounds.
	Low    float64 `json:"low,omitempty"`
	High   float64 `json:"high,omitempty"`
	Noise  float64 `json:"noise"` // median absolute deviation of the rounds, relative to Median
	Rounds int     `json:"rounds"`
}

func (q ratio) hasInterval() bool { return q.High > 0 }

// A cell compares Ringo with all peers in one case, at one distance.
type cell struct {
	workload.Case
	Time       float64   `json:"ringo_us"`
	Spread     callRange `json:"ringo_spread"`
	LowerBound float64   `json:"lower_bound_us,omitempty"`
	Share      share     `json:"ringo_share,omitzero"`
	Speedup    float64   `json:"speedup,omitempty"` // the baseline's time divided by Ringo's
	Verdict    string    `json:"verdict"`
	Ratios     []ratio   `json:"ratios"` // lowest first; the first is the ratio of the cell

	overload *overload // nil unless the verdict is noVerdict
}

func (c cell) hasRatio() bool { return len(c.Ratios) > 0 && c.overload == nil }

// withhold removes every comparison from c, and keeps only the times.
func (c *cell) withhold(reason *overload) {
	c.overload = reason
	c.Verdict = noVerdict
	c.Share = share{}
	c.Speedup = 0
	for i, q := range c.Ratios {
		c.Ratios[i] = ratio{Peer: q.Peer, Time: q.Time, Spread: q.Spread, Rounds: q.Rounds}
	}
}

// entries returns the results of Ringo and of every peer configuration.
func (c cell) entries() []ratio {
	own := ratio{Peer: "Ringo", Time: c.Time, Spread: c.Spread, Share: c.Share}
	return append([]ratio{own}, c.Ratios...)
}

// A view is the part of the samples that were taken at one distance.
type view struct {
	mode     bench.Mode
	distance distance
	all      distances
}

// times returns the statistic by which the samples of k are compared, by round.
func (v view) times(c *contender, k workload.Case) map[int]float64 {
	times := map[int]float64{}
	for round, sample := range c.samples[k] {
		d, stable := v.all.of(sample)
		if !stable || d != v.distance {
			continue
		}

		times[round] = sample.Median
		if v.mode == bench.Throughput {
			times[round] = sample.Mean
		}
	}
	return times
}

// median returns the median time over all rounds, or 0 if there is no sample.
func (v view) median(c *contender, k workload.Case) float64 {
	return bench.Median(slices.Collect(maps.Values(v.times(c, k))))
}

// spread returns the range of c's calls, or the zero value if there is no sample.
func (v view) spread(c *contender, k workload.Case) callRange {
	var s callRange
	for round := range v.times(c, k) {
		sample := c.samples[k][round]
		s.Fastest = min(cmp.Or(s.Fastest, sample.Min), sample.Min)
		s.Slowest = max(s.Slowest, sample.P99)
	}
	return s
}

// share returns c's share of the lower bound, which is in microseconds.
func (v view) share(c *contender, k workload.Case, bound float64) share {
	var values []float64
	for _, time := range v.times(c, k) {
		values = append(values, bound/time)
	}
	if len(values) == 0 || bound == 0 {
		return share{}
	}

	e := stats.Summarize(values)
	if !e.Confident {
		return share{Median: e.Center}
	}
	return share{e.Center, e.Low, e.High}
}

// ratio pairs the samples of peer and own by round. It reports false if there is no pair, or if
// their placements differ.
func (v view) ratio(peer, own *contender, k workload.Case) (ratio, bool) {
	var values []float64
	ownTimes := v.times(own, k)
	for round, theirs := range v.times(peer, k) {
		if ours, ok := ownTimes[round]; ok {
			values = append(values, theirs/ours)
		}
	}
	if len(values) == 0 || peer.placement.match(own.placement) != nil {
		return ratio{}, false
	}

	e := stats.Summarize(values)
	q := ratio{
		Peer:   peer.String(),
		Time:   v.median(peer, k),
		Spread: v.spread(peer, k),
		Median: e.Center,
		Rounds: len(values),
	}
	if e.Confident {
		q.Low, q.High = e.Low, e.High
	}

	var deviations []float64
	for _, value := range values {
		deviations = append(deviations, math.Abs(value/q.Median-1))
	}
	q.Noise = bench.Median(deviations)
	return q, true
}

// compare judges own against the other contenders of job. bound is the lower bound of k in microseconds, or 0.
func (v view) compare(job []*contender, own *contender, k workload.Case, bound float64) cell {
	c := cell{Case: k, Time: v.median(own, k), Spread: v.spread(own, k), LowerBound: bound, Share: v.share(own, k, bound)}
	var peers []*contender // that support k
	for _, other := range job {
		switch {
		case other.baseline && other.config == own.config:
			q, _ := v.ratio(other, own, k)
			c.Speedup = q.Median
		case other.isPeer() && slices.Contains(other.cases, k):
			peers = append(peers, other)
		}
	}

	var complete bool
	c.Ratios, complete = v.ratios(peers, own, k, bound)
	c.Verdict = verdict(c.Ratios, c.Time, complete)
	return c
}

// ratios returns the ratios of peers, lowest first, and reports whether every library has one.
//
// It returns none if a configuration that works has no pair at this distance, because that one might
// be the fastest.
func (v view) ratios(peers []*contender, own *contender, k workload.Case, bound float64) (ratios []ratio, complete bool) {
	libraries := map[string]bool{}
	measured := map[string]bool{}
	for _, peer := range peers {
		libraries[peer.library] = true
		q, ok := v.ratio(peer, own, k)
		if ok {
			measured[peer.library] = true
			q.Share = v.share(peer, k, bound)
			ratios = append(ratios, q)
		} else if v.distance.Name != "" && len(peer.samples[k]) > 0 {
			return nil, false
		}
	}

	slices.SortStableFunc(ratios, func(a, b ratio) int { return cmp.Compare(a.Median, b.Median) })
	return ratios, len(measured) > 0 && len(measured) == len(libraries)
}

// verdict judges Ringo, whose median time is ownTime. It is behind if any interval lies below 1. It is
// ahead if every interval lies above 1, its time is the lowest, and the comparison is complete: every
// library that supports the case has a result.
func verdict(ratios []ratio, ownTime float64, complete bool) string {
	leadsAll := true
	for _, q := range ratios {
		if q.hasInterval() && q.High < 1 {
			return behind
		}
		mayBeFaster := q.Low <= 1 || q.Time <= ownTime // Low is 0 if there is no interval
		if mayBeFaster {
			leadsAll = false
		}
	}

	if leadsAll && complete {
		return ahead
	}
	return undecided
}
