// Package quantile summarizes measurements without a dependency. The benchmark and the simulator,
// which depend on gonum anyway, publish the nearest-rank percentiles of its stat.Quantile instead.
package quantile

import (
	"cmp"
	"math"
	"slices"
)

// Of returns the value at fraction q, from 0 to 1, of the way from the smallest of values to the
// largest. Between two values it returns the higher one, like NumPy's method "higher". values must
// not be empty, and is not modified.
func Of[T cmp.Ordered](values []T, q float64) T {
	sorted := slices.Sorted(slices.Values(values))
	position := q * float64(len(sorted)-1)
	return sorted[int(math.Ceil(position))]
}
