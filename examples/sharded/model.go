package main

import "math"

const (
	features = 7
	samples  = 60
)

// A model has all weights, and the optimizer of one rank's part of them.
type model struct {
	weights, gradient []float64
	counts            []int // the number of weights in each rank's part

	offset      int       // of this rank's part
	ownWeights  []float64 // a view of weights, so that AllGatherV runs in place
	ownGradient []float64
	adam        adam
}

func newModel(rank, ranks int) *model {
	offsetOf := func(rank int) int { return features * rank / ranks }

	m := &model{
		weights:  make([]float64, features),
		gradient: make([]float64, features),
		offset:   offsetOf(rank),
	}
	for r := range ranks {
		m.counts = append(m.counts, offsetOf(r+1)-offsetOf(r))
	}

	n := m.counts[rank]
	m.ownWeights = m.weights[m.offset:][:n]
	m.ownGradient = make([]float64, n)
	m.adam = adam{mean: make([]float64, n), variance: make([]float64, n)}
	return m
}

// computeGradient sets m.gradient to the share of the samples [first, end) in the gradient of the mean squared error.
// The true weights are 1, 2, 3 and so on.
func (m *model) computeGradient(first, end int) {
	clear(m.gradient)
	for sample := first; sample < end; sample++ {
		var x [features]float64
		residual := 0.0
		for i := range x {
			x[i] = math.Cos(float64(sample * i))
			residual += (m.weights[i] - float64(i+1)) * x[i]
		}

		for i := range x {
			m.gradient[i] += 2 * residual * x[i] / samples
		}
	}
}

// An adam holds the moments of the Adam optimizer (Kingma and Ba, 2015).
type adam struct{ mean, variance []float64 }

// update applies the given step, which counts from 0.
func (a adam) update(weights, gradient []float64, step int) {
	const (
		learningRate  = 0.1
		meanDecay     = 0.9
		varianceDecay = 0.999
		epsilon       = 1e-8
	)
	meanBias := 1 - math.Pow(meanDecay, float64(step+1))
	varianceBias := 1 - math.Pow(varianceDecay, float64(step+1))

	for i, g := range gradient {
		a.mean[i] = meanDecay*a.mean[i] + (1-meanDecay)*g
		a.variance[i] = varianceDecay*a.variance[i] + (1-varianceDecay)*g*g
		weights[i] -= learningRate * a.mean[i] / meanBias / (math.Sqrt(a.variance[i]/varianceBias) + epsilon)
	}
}
