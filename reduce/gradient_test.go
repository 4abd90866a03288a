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
	context    = 4
	vocabulary = 128
	width      = 16
	hidden     = 96
	weights    = vocabulary*width + context*width*hidden + hidden*vocabulary
)

// gradient backpropagates the batch of samples that start at the given offsets in text.
func gradient(w []float32, text []byte, offsets []int) []float32 {
	g := make([]float32, weights)
	split := func(w []float32) (embed, first, second []float32) {
		return w[:vocabulary*width], w[vocabulary*width:][:context*width*hidden], w[vocabulary*width+context*width*hidden:]
	}
	e, a, b := split(w)
	ge, ga, gb := split(g)
	x, h, p, dh := make([]float32, context*width), make([]float32, hidden), make([]float64, vocabulary), make([]float32, hidden)
	for _, i := range offsets {
		for c := range context {
			copy(x[c*width:], e[int(text[i+c])*width:][:width])
		}
		for k := range h {
			sum := float32(0)
			for j, v := range x {
				sum += v * a[j*hidden+k]
			}
			h[k], dh[k] = float32(math.Tanh(float64(sum))), 0
		}
		total := 0.0
		for o := range p {
			sum := float32(0)
			for k, v := range h {
				sum += v * b[k*vocabulary+o]
			}
			p[o] = math.Exp(float64(sum))
			total += p[o]
		}
		for o := range p {
			d := float32(p[o] / total)
			if o == int(text[i+context]) {
				d--
			}
			d /= float32(len(offsets))
			for k, v := range h {
				gb[k*vocabulary+o] += d * v
				dh[k] += d * b[k*vocabulary+o]
			}
		}
		for k, v := range h {
			d := dh[k] * (1 - v*v)
			for j, u := range x {
				ga[j*hidden+k] += d * u
				ge[int(text[i+j/width])*width+j%width] += d * a[j*hidden+k]
			}
		}
	}
	return g
}

// BenchmarkGradients measures the rounding error of averaging real gradients in the half types. The
// gradients come from a model trained for 60 steps on the project's documentation. The metric is
// the relative L2 error against the exact average, in parts per million.
func BenchmarkGradients(b *testing.B) {
	text, err := os.ReadFile("../docs/ARCHITECTURE.md")
	require.NoError(b, err)
	for i := range text {
		text[i] &= vocabulary - 1
	}
	rnd := rand.New(rand.NewPCG(1, 2))
	batch := func() (offsets []int) {
		for range 64 {
			offsets = append(offsets, rnd.IntN(len(text)-context))
		}
		return offsets
	}
	w := make([]float32, weights)
	for i := range w {
		w[i] = float32(rnd.NormFloat64()) / 8
	}
	for range 60 {
		for i, d := range gradient(w, text, batch()) {
			w[i] -= d / 2
		}
	}
	var all [][]float32
	for range 64 {
		all = append(all, gradient(w, text, batch()))
	}
	for _, typ := range []reduce.Type{reduce.F16, reduce.BF16} {
		for _, ranks := range []int{2, 4, 8, 16, 64} {
			var parts [][]byte
			exact := make([]float64, weights)
			for _, g := range all[:ranks] {
				part, back := make([]byte, weights*typ.Size()), make([]float32, weights)
				reduce.Convert(part, typ, mem.Of(g).Bytes(), reduce.Float32, 1)
				reduce.Convert(mem.Of(back).Bytes(), reduce.Float32, part, typ, 1)
				parts = append(parts, part)
				for i, v := range back {
					exact[i] += float64(v) / float64(ranks)
				}
			}
			for name, op := range map[string]reduce.Op{"once": reduce.Avg, "each-time": reduce.Avg.Narrow()} {
				b.Run(fmt.Sprintf("%v/%d/%s", typ, ranks, name), func(b *testing.B) {
					reducer, err := op.Reducer(typ)
					require.NoError(b, err)
					sum, got := make([]byte, weights*typ.Size()), make([]float32, weights)
					for b.Loop() {
						reducer.Reduce(sum, ranks, parts...)
					}
					reduce.Convert(mem.Of(got).Bytes(), reduce.Float32, sum, typ, 1)
					squaredError, squaredNorm := 0.0, 0.0
					for i, v := range exact {
						squaredError += (float64(got[i]) - v) * (float64(got[i]) - v)
						squaredNorm += v * v
					}
					b.ReportMetric(1e6*math.Sqrt(squaredError/squaredNorm), "error-ppm")
					b.SetBytes(int64(ranks * weights * typ.Size()))
				})
			}
		}
	}
}
