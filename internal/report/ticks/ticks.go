// Package ticks places the tick marks on the axes of charts.
package ticks

import (
	"fmt"
	"math"

	"gonum.org/v1/plot"
)

// Round returns at most limit labeled ticks from lo to hi, where lo < hi. They are the multiples of a
// step that is 1, 2 or 5 times a power of ten.
func Round(lo, hi float64, limit int) []plot.Tick {
	step := roundStepAbove((hi - lo) / float64(limit))

	var ticks []plot.Tick
	for i := int(math.Ceil(lo / step)); float64(i)*step <= hi; i++ {
		value := float64(i) * step
		ticks = append(ticks, plot.Tick{Value: value, Label: fmt.Sprintf("%.6g", value)})
	}
	return ticks
}

// roundStepAbove returns the smallest number greater than x that is 1, 2 or 5 times a power of ten.
func roundStepAbove(x float64) float64 {
	power := math.Pow(10, math.Floor(math.Log10(x)))
	for _, factor := range []float64{1, 2, 5, 10} {
		if factor*power > x {
			return factor * power
		}
	}
	return 20 * power // x is a power of ten whose logarithm was rounded down
}
