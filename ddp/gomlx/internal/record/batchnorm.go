package record

// The training operations of batch normalization contain sums over the batch, which package partition must see
// in order to add them up across the ranks. They are therefore recorded as the formulas of Ioffe and Szegedy,
// "Batch Normalization" (ICML 2015), section 3. XLA expands these operations too.

import (
	"github.com/gomlx/compute"
	"github.com/gomlx/compute/shapes"
)

// normalization builds formulas over an operand and vectors with one element per feature.
type normalization struct {
	Expr
	shape       shapes.Shape // of the operand
	featureAxis int
}

func (f *Function) newNormalization(operand compute.Value, featureAxis int) *normalization {
	return &normalization{Expr: Expr{F: f}, shape: operand.(*Value).Shape, featureAxis: featureAxis}
}

func (n *normalization) add(x, y compute.Value) compute.Value {
	return n.Binary(compute.Function.Add, x, y)
}
func (n *normalization) sub(x, y compute.Value) compute.Value {
	return n.Binary(compute.Function.Sub, x, y)
}
func (n *normalization) mul(x, y compute.Value) compute.Value {
	return n.Binary(compute.Function.Mul, x, y)
}

// expand repeats a vector to the shape of the operand.
func (n *normalization) expand(vector compute.Value) compute.Value {
	return n.Broadcast(vector, n.shape, n.featureAxis)
}

// sum returns the sum of x for each feature.
func (n *normalization) sum(x compute.Value) compute.Value {
	var axes []int
	for axis := range n.shape.Rank() {
		if axis != n.featureAxis {
			axes = append(axes, axis)
		}
	}
	return n.Reduce(compute.Function.ReduceSum, x, axes...)
}

// average turns a result of sum into a mean.
func (n *normalization) average(sum compute.Value) compute.Value {
	count := n.shape.Size() / n.shape.Dimensions[n.featureAxis]
	return n.mul(sum, n.Scalar(n.shape.DType, 1/float64(count)))
}

// inverseDeviation returns 1/sqrt(variance + epsilon).
func (n *normalization) inverseDeviation(variance compute.Value, epsilon float32) compute.Value {
	padded := n.add(variance, n.Scalar(n.shape.DType, float64(epsilon)))
	return n.do(func() (compute.Value, error) { return n.F.Rsqrt(padded) })
}

// BatchNormForTraining implements compute.Function.
func (f *Function) BatchNormForTraining(x, scale, offset compute.Value, epsilon float32,
	featureAxis int) (normalized, mean, variance compute.Value, err error) {
	n := f.newNormalization(x, featureAxis)

	// Compute the variance as the mean of the squares minus the square of the mean, as XLA does. Neither sum then
	// depends on the other, so both fit in one collective.
	mean = n.average(n.sum(x))
	meanOfSquares := n.average(n.sum(n.mul(x, x)))
	variance = n.sub(meanOfSquares, n.mul(mean, mean))

	factor := n.mul(scale, n.inverseDeviation(variance, epsilon))
	centered := n.sub(x, n.expand(mean))
	normalized = n.add(n.mul(centered, n.expand(factor)), n.expand(offset))
	return normalized, mean, variance, n.Err
}

// BatchNormGradient implements compute.Function.
func (f *Function) BatchNormGradient(x, scale, mean, variance, gradient compute.Value, epsilon float32,
	featureAxis int) (xGradient, scaleGradient, offsetGradient compute.Value, err error) {
	n := f.newNormalization(x, featureAxis)

	inverse := n.inverseDeviation(variance, epsilon)
	standardized := n.mul(n.sub(x, n.expand(mean)), n.expand(inverse))
	offsetGradient = n.sum(gradient)
	scaleGradient = n.sum(n.mul(gradient, standardized))

	// x also affects the result through the mean and through the variance.
	throughMean := n.expand(n.average(offsetGradient))
	throughVariance := n.mul(standardized, n.expand(n.average(scaleGradient)))
	remainder := n.sub(n.sub(gradient, throughMean), throughVariance)
	xGradient = n.mul(remainder, n.expand(n.mul(scale, inverse)))
	return xGradient, scaleGradient, offsetGradient, n.Err
}
