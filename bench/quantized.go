package bench

import (
	"fmt"
	"math"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// The results of a quantized sum are approximate. They are validated against the bound that reduce.Op.Quantized
// documents, and their error is reported. That error depends on the inputs, so these are normally distributed, like
// gradients.

// maxNormal limits the magnitude of the inputs, in standard deviations.
const maxNormal = 4

// isApproximate reports whether the sums of p may be quantized.
func (p pattern) isApproximate() bool { return p.op.WireType(p.typ, 1) == reduce.Int8Block }

// normal returns element i of a quantized sum.
func (p pattern) normal(rank, i int) float64 {
	uniform := float64(int64(p.bits(rank, i))) / (1 << 63) // from -1 to 1
	return max(-maxNormal, min(math.Sqrt2*math.Erfinv(uniform), maxNormal))
}

// errorBound returns the largest error of a quantized reduction of n inputs, before its final rounding.
func (c *checker) errorBound(n int) float64 {
	sumOfLargest := float64(n * maxNormal)
	bound := sumOfLargest * (math.Pow(1+1.0/253, float64(n)) - 1)
	if c.op.Base() == reduce.Avg {
		bound /= float64(n)
	}
	if c.doubled {
		bound *= 2
	}
	return bound
}

// diffWithinBound is like diff for a quantized reduction of n inputs.
func (c *checker) diffWithinBound(got []byte, first, n int) checkResult {
	const rounding = 1.0 / 128 // the relative error of rounding both sides to bfloat16, the coarsest type
	bound := c.errorBound(n)

	res := checkResult{checked: int64(len(got) / c.typ.Size())}
	c.tile(got, first, func(part, wantPart []byte, index int) {
		want := c.toFloat32(wantPart)
		for i, x := range c.toFloat32(part) {
			exact := float64(want[i])
			difference := float64(x) - exact
			tolerance := bound + rounding*(math.Abs(exact)+bound)
			if math.Abs(difference) <= tolerance { // false for NaN
				res.squaredErrors += difference * difference
				res.squares += exact * exact
				continue
			}

			res.wrong++
			if res.first == "" {
				res.first = fmt.Sprintf("element %d is %v, want %v ± %.3g", index+i, x, want[i], tolerance)
			}
		}
	})
	return res
}

// toFloat32 returns a copy of the elements in b.
func (c *checker) toFloat32(b []byte) []float32 {
	values := make([]float32, len(b)/c.typ.Size())
	reduce.Convert(mem.Of(values).Bytes(), reduce.Float32, b, c.typ, 1)
	return values
}

// relativeError returns the value of Measurement.Error.
func (res *checkResult) relativeError() float64 {
	if res.squares == 0 {
		return 0
	}
	return math.Sqrt(res.squaredErrors / res.squares)
}
