package reduce_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Dimensions of a character-level language model: embeddings, a tanh layer and a softmax layer.
const (
	context    = 4 // characters from which the next one is predicted
	vocabulary = 128
	width      = 16 // of one character's embedding
	hidden     = 96
	weights    = vocabulary*width + context*width*hidden + hidden*vocabulary
)

// layers is a view of the model's weights, or of their gradients, as row-major matrices.
type layers struct {
	embedding []float32 // vocabulary × width
	first     []float32 // context·width × hidden
	second    []float32 // hidden × vocabulary
}

func splitLayers(all []float32) layers {
	const (
		firstStart  = vocabulary * width
		secondStart = firstStart + context*width*hidden
	)
	return layers{
		embedding: all[:firstStart],
		first:     all[firstStart:secondStart],
		second:    all[secondStart:],
	}
}

// activations holds the values that the forward pass computes for one sample.
type activations struct {
	input         [context * width]float32 // the concatenated embeddings
	hidden        [hidden]float32
	probabilities [vocabulary]float64 // of the next character
}

// forward predicts the character that follows chars.
func (w layers) forward(chars []byte) *activations {
	var a activations
	for i, char := range chars {
		row := int(char) * width
		copy(a.input[i*width:], w.embedding[row:row+width])
	}

	for k := range hidden {
		var sum float32
		for j, x := range a.input {
			sum += x * w.first[j*hidden+k]
		}
		a.hidden[k] = float32(math.Tanh(float64(sum)))
	}

	var total float64
	for char := range vocabulary {
		var sum float32
		for k, h := range a.hidden {
			sum += h * w.second[k*vocabulary+char]
		}
		a.probabilities[char] = math.Exp(float64(sum))
		total += a.probabilities[char]
	}
	for char := range vocabulary {
		a.probabilities[char] /= total
	}
	return &a
}

// addGradient adds one sample's share of the gradient of a batch's mean cross-entropy loss to grad.
// next is the character that follows chars.
func (w layers) addGradient(grad layers, chars []byte, next byte, batchSize int) {
	a := w.forward(chars)

	// The derivative with respect to a softmax input is its probability, minus 1 if it is correct.
	var hiddenGrad [hidden]float32
	for char, probability := range a.probabilities {
		d := float32(probability)
		if char == int(next) {
			d--
		}
		d /= float32(batchSize)
		for k, h := range a.hidden {
			grad.second[k*vocabulary+char] += d * h
			hiddenGrad[k] += d * w.second[k*vocabulary+char]
		}
	}

	for k, h := range a.hidden {
		d := hiddenGrad[k] * (1 - h*h) // the derivative of tanh
		for j, x := range a.input {
			grad.first[j*hidden+k] += d * x
			char := int(chars[j/width])
			grad.embedding[char*width+j%width] += d * w.first[j*hidden+k]
		}
	}
}

// batchGradient returns the gradient of the weights w for a batch of random samples of text.
func batchGradient(w []float32, text []byte, random *rand.Rand) []float32 {
	const batchSize = 64
	grad := make([]float32, weights)
	for range batchSize {
		start := random.IntN(len(text) - context)
		end := start + context
		splitLayers(w).addGradient(splitLayers(grad), text[start:end], text[end], batchSize)
	}
	return grad
}

// trainedGradients trains the model on text and then returns one gradient for each rank.
func trainedGradients(text []byte, ranks int) [][]float32 {
	random := rand.New(rand.NewPCG(1, 2))
	w := make([]float32, weights)
	for i := range w {
		w[i] = float32(random.NormFloat64()) / 8
	}

	const (
		steps        = 60
		learningRate = 0.5
	)
	for range steps {
		for i, d := range batchGradient(w, text, random) {
			w[i] -= learningRate * d
		}
	}

	var gradients [][]float32
	for range ranks {
		gradients = append(gradients, batchGradient(w, text, random))
	}
	return gradients
}

// BenchmarkGradients measures the rounding error of averaging real gradients in the half types. The
// gradients come from a model trained for 60 steps on the project's documentation. The metric is
// the relative L2 error against the exact average, in parts per million.
func BenchmarkGradients(b *testing.B) {
	text, err := os.ReadFile("../docs/internals/architecture.md")
	require.NoError(b, err)
	for i := range text {
		text[i] &= vocabulary - 1
	}
	gradients := trainedGradients(text, 64)

	for _, typ := range []reduce.Type{reduce.F16, reduce.BF16} {
		for _, ranks := range []int{2, 4, 8, 16, 64} {
			inputs, exact := roundGradients(gradients[:ranks], typ)
			for name, op := range map[string]reduce.Op{"once": reduce.Avg, "each-time": reduce.Avg.Narrow()} {
				b.Run(fmt.Sprintf("%v/%d/%s", typ, ranks, name), func(b *testing.B) {
					benchmarkAverage(b, op, typ, inputs, exact)
				})
			}
		}
	}
}

// roundGradients converts the gradients to typ. exact is the average of the converted values, so
// that their own rounding does not count as an error of the reduction.
func roundGradients(gradients [][]float32, typ reduce.Type) (inputs [][]byte, exact []float64) {
	exact = make([]float64, weights)
	for _, gradient := range gradients {
		input := make([]byte, weights*typ.Size())
		reduce.Convert(input, typ, mem.Of(gradient).Bytes(), reduce.Float32, 1)
		inputs = append(inputs, input)

		for i, v := range toFloat32(input, typ) {
			exact[i] += float64(v) / float64(len(gradients))
		}
	}
	return inputs, exact
}

func toFloat32(x []byte, typ reduce.Type) []float32 {
	result := make([]float32, len(x)/typ.Size())
	reduce.Convert(mem.Of(result).Bytes(), reduce.Float32, x, typ, 1)
	return result
}

// benchmarkAverage averages one input per rank with op and reports the error against exact.
func benchmarkAverage(b *testing.B, op reduce.Op, typ reduce.Type, inputs [][]byte, exact []float64) {
	reducer, err := op.Reducer(typ)
	require.NoError(b, err)
	ranks := len(inputs)
	average := make([]byte, weights*typ.Size())
	for b.Loop() {
		reducer.Reduce(average, ranks, inputs...)
	}

	var squaredError, squaredNorm float64
	for i, got := range toFloat32(average, typ) {
		difference := float64(got) - exact[i]
		squaredError += difference * difference
		squaredNorm += exact[i] * exact[i]
	}
	b.ReportMetric(1e6*math.Sqrt(squaredError/squaredNorm), "error-ppm")
	b.SetBytes(int64(ranks * weights * typ.Size()))
}
