package doctor

import (
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
)

// Tuning holds what a rank's group has selected its algorithms from; see allreduce.Info.
type Tuning struct {
	RoundTrip time.Duration `json:"round_trip_ns,omitempty"`
	LinkRate  float64       `json:"link_gbit_per_s,omitempty"`
	Location  string        `json:"location,omitempty"`
	LocalRank int           `json:"local_rank,omitempty"`
	LocalSize int           `json:"local_size,omitempty"`
}

const (
	// minProfileGain is the speedup that is worth a note. Smaller ones are within the error of the estimates.
	minProfileGain = 1.5
	// minTimedBytes is the smallest AllReduce whose time says something about the rate of the network.
	minTimedBytes = 1 << 20
)

// checkProfile finds a TCP network on which the default algorithms are much slower than the best ones.
func (r *Report) checkProfile() {
	k := r.find(0) // all ranks use its profile
	if k == nil || k.Tuning.RoundTrip <= 0 || k.NIC != "" || k.getenv("RINGO_PROFILE") != "" {
		return
	}
	if k.getenv("RINGO_ALGORITHM") != "" { // the tests have not timed the default algorithms
		return
	}
	test, timed := k.fastestAllReduce()
	q, complete := r.query(k)
	if !timed || !complete {
		return
	}

	q.Bytes = test.Bytes
	gain := tuner.ProfileGain(q, time.Duration(test.Microseconds*float64(time.Microsecond)))
	if gain.Factor < minProfileGain {
		return
	}
	text := fmt.Sprintf("with a profile of this network, whose round trip is %v, %v of %s would be an estimated %.1f times as fast",
		k.Tuning.RoundTrip, gain.Collective, bench.FormatSize(gain.Bytes), gain.Factor)
	r.add(noProfile, text, "run arbench tune under the same launcher, and name its file in RINGO_PROFILE", k.Rank)
}

// fastestAllReduce returns the test of a large AllReduce that other load has disturbed least.
func (k *Rank) fastestAllReduce() (fastest Test, found bool) {
	tests := k.Tests
	if points := k.outcome(hostPath).AllReduce; len(points) > 0 {
		largest := points[len(points)-1]
		tests = []Test{{Bytes: largest.Bytes, Microseconds: largest.Microseconds}}
	}

	for _, t := range tests {
		if t.Bytes >= minTimedBytes && (!found || t.Microseconds < fastest.Microseconds) {
			fastest = t
			found = true
		}
	}
	return fastest, found
}

// query describes an AllReduce of the job, as if the ranks of each host were consecutive. It reports whether
// all ranks are accounted for, on several hosts.
func (r *Report) query(first *Rank) (q tuner.Query, complete bool) {
	q = tuner.Query{Collective: schedule.AllReduce, Commutative: true, HostsConsecutive: true}
	var locations []string
	for _, k := range r.Ranks {
		size := k.Tuning.LocalSize
		if k.Tuning.LocalRank == 0 && size > 0 && size <= len(r.Ranks)-q.Ranks {
			q.Hosts = append(q.Hosts, size)
			q.Ranks += size
			locations = append(locations, slices.Repeat([]string{k.Tuning.Location}, size)...)
		}
	}

	q.Shared = len(q.Hosts) < q.Ranks
	q.Uplinks = tuner.Uplinks(locations)
	q.Locations = locations
	q.Path = tuner.Path{Distance: calibration.DistanceOf(locations), GbitPerS: first.Tuning.LinkRate, RoundTrip: first.Tuning.RoundTrip}
	return q, q.Ranks == r.WorldSize && len(q.Hosts) > 1
}
