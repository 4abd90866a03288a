package versus

import (
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// A distance is a class of samples with about the same round trip of a cache line between the two ranks.
// It changes times severalfold, and a hypervisor can change it at any moment by moving a virtual CPU, so
// samples are compared only within one distance.
type distance struct {
	// Name is near or far if both occurred, and otherwise single. It is empty if the job does not measure
	// round trips.
	Name      string  `json:"distance,omitempty"`
	RoundTrip float64 `json:"round_trip_ns,omitempty"` // median
}

// Names of distances.
const (
	near   = "near"
	far    = "far"
	single = "single"
)

const (
	// distanceFactor is the smallest ratio between the round trips of two distances. Within one distance,
	// they vary by up to about 50% with the clock rate and the address of the line.
	distanceFactor = 2

	// A second distance needs this number and this share of the samples. Fewer may be noise.
	minDistanceSamples = 3
	minDistanceShare   = 0.002
)

// distances holds the distances that occurred in a comparison, nearest first.
type distances []distance

// findDistances groups the round trips of samples into at most two distances. It uses no absolute
// threshold, since that would depend on the CPU.
func findDistances(samples []workload.Result) distances {
	var trips []float64
	for _, s := range samples {
		if s.Before > 0 && factorBetween(s.Before, s.After) < distanceFactor {
			trips = append(trips, min(s.Before, s.After)) // noise only adds time
		}
	}
	if len(trips) == 0 {
		return nil
	}
	slices.Sort(trips)

	// The middle sample belongs to the more frequent distance. The other one is well below or above it.
	common := trips[len(trips)/2]
	below, _ := splitAt(trips, common/distanceFactor)
	_, others := splitAt(trips, common*distanceFactor)
	if len(below) > len(others) {
		others = below
	}
	if len(others) < max(minDistanceSamples, int(minDistanceShare*float64(len(trips)))) {
		return distances{{Name: single, RoundTrip: common}}
	}

	boundary := math.Sqrt(common * bench.Median(others))
	short, long := splitAt(trips, boundary)
	nearTrip, farTrip := bench.Median(short), bench.Median(long)
	if farTrip < distanceFactor*nearTrip { // the others were only the tail of one distance
		return distances{{Name: single, RoundTrip: common}}
	}
	return distances{{Name: near, RoundTrip: nearTrip}, {Name: far, RoundTrip: farTrip}}
}

// splitAt returns the elements of sorted that are less than limit, and the rest.
func splitAt(sorted []float64, limit float64) (below, rest []float64) {
	i, _ := slices.BinarySearch(sorted, limit)
	return sorted[:i], sorted[i:]
}

// factorBetween returns the larger of a and b divided by the smaller.
func factorBetween(a, b float64) float64 { return max(a, b) / min(a, b) }

// of returns the distance of a sample, which is the zero value if it has no round trips. It reports false
// if the distance changed during the sample or is none of ds.
func (ds distances) of(sample workload.Result) (distance, bool) {
	if sample.Before == 0 {
		return distance{}, true
	}
	before, found := ds.closest(sample.Before)
	after, _ := ds.closest(sample.After)
	return before, found && before == after
}

// closest returns the distance whose round trip is closest to trip, if that is within distanceFactor.
func (ds distances) closest(trip float64) (closest distance, found bool) {
	smallest := float64(distanceFactor)
	for _, d := range ds {
		if factor := factorBetween(trip, d.RoundTrip); factor < smallest {
			smallest = factor
			closest = d
			found = true
		}
	}
	return closest, found
}
