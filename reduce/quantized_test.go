package reduce_test

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

var quantizable = []reduce.Type{reduce.Float32, reduce.F16, reduce.BF16}

// blockBytes returns the size of the blocks that hold n values.
func blockBytes(n int) int {
	return (n + reduce.BlockElements - 1) / reduce.BlockElements * reduce.Int8Block.Size()
}

// awkwardValues returns n values whose blocks have all magnitudes, and sometimes ties or a value that is not finite.
func awkwardValues(random *rand.Rand, n int) []float32 {
	exponents := []int{-160, -149, -140, -126, -120, -65, -64, -63, -20, 0, 0, 0, 10, 125, 126}
	specials := []float32{float32(math.NaN()), float32(math.Inf(1)), float32(math.Inf(-1)), math.MaxFloat32, 127, 254}

	values := make([]float32, n)
	for block := range slices.Chunk(values, reduce.BlockElements) {
		exponent := exponents[random.IntN(len(exponents))]
		hasTies := random.IntN(4) == 0
		for i := range block {
			block[i] = float32(math.Ldexp(2*random.Float64()-1, exponent))
			if hasTies {
				block[i] = float32(random.IntN(255)-127) / 2
			}
		}
		if hasTies || random.IntN(8) == 0 {
			block[random.IntN(len(block))] = specials[random.IntN(len(specials))]
		}
	}
	return values
}

// valuesAs returns values in the type typ.
func valuesAs(typ reduce.Type, values []float32) []byte {
	converted := make([]byte, len(values)*typ.Size())
	reduce.Convert(converted, typ, mem.Of(values).Bytes(), reduce.Float32, 1)
	return converted
}

func quantize(values []float32) []byte {
	blocks := make([]byte, blockBytes(len(values)))
	reduce.Convert(blocks, reduce.Int8Block, mem.Of(values).Bytes(), reduce.Float32, 1)
	return blocks
}

func dequantize(blocks []byte, n int) []float32 {
	values := make([]float32, n)
	reduce.Convert(mem.Of(values).Bytes(), reduce.Float32, blocks, reduce.Int8Block, 1)
	return values
}

// runGuarded returns the size bytes that run writes, and checks that it writes no others.
func runGuarded(t *testing.T, random *rand.Rand, size int, run func(dst []byte)) []byte {
	const guard = 0xa5
	start := 64 + random.IntN(4)
	buffer := bytes.Repeat([]byte{guard}, start+size+64)
	run(buffer[start:][:size:size])

	outside := slices.Concat(buffer[:start], buffer[start+size:])
	require.Equal(t, bytes.Repeat([]byte{guard}, len(outside)), outside, "wrote outside dst")
	return buffer[start:][:size]
}

// TestQuantizedConversions compares the assembly with the portable conversions, including the bits of NaNs.
func TestQuantizedConversions(t *testing.T) {
	random := testenv.Rand(t)
	factors := []float64{1, 1, -0.3, 0, 1e30}
	lengths := []int{0, 1, 127, 128, 129, 256, 50_000, 300_001} // the last takes several calls of the assembly

	for _, typ := range quantizable {
		for _, n := range lengths {
			values := valuesAs(typ, awkwardValues(random, n))
			factor := factors[random.IntN(len(factors))]
			blocks := requireSameConversions(t, random, reduce.Int8Block, blockBytes(n), typ, values, factor)
			requireSameConversions(t, random, typ, len(values), reduce.Int8Block, blocks, 1)
		}
	}
}

// requireSameConversions converts src to size bytes with every implementation, and returns the result.
func requireSameConversions(
	t *testing.T, random *rand.Rand, to reduce.Type, size int, from reduce.Type, src []byte, factor float64,
) []byte {
	var want []byte
	for i, convert := range reduce.Conversions(to, from) {
		got := runGuarded(t, random, size, func(dst []byte) { convert(dst, src, factor) })
		if i == 0 {
			want = got
		}
		require.True(t, bytes.Equal(want, got), "%d bytes of %v to %v, factor %v, variant %d", len(src), from, to, factor, i)
	}
	return want
}

func TestQuantizedVariants(t *testing.T) {
	random := testenv.Rand(t)
	variants := reduce.Variants(reduce.Sum, reduce.Int8Block)
	require.Equal(t, reduce.InstructionSet() != "generic", len(variants) > 1, "the assembly is selected")

	for _, n := range []int{0, 128, 300_032} {
		a := quantize(awkwardValues(random, n))
		b := quantize(awkwardValues(random, n))
		want := make([]byte, len(a))
		variants[0].Kernel(want, a, b)

		for _, v := range variants {
			got := runGuarded(t, random, len(a), func(dst []byte) { v.Kernel(dst, a, b) })
			assert.True(t, bytes.Equal(want, got), "%s on %d values", v.Name, n)

			inPlace := slices.Clone(b)
			v.Kernel(inPlace, a, inPlace)
			assert.True(t, bytes.Equal(want, inPlace), "%s on %d values in place", v.Name, n)
		}
	}
}

func TestQuantizedValues(t *testing.T) {
	const least = math.SmallestNonzeroFloat32
	for _, values := range [][]float32{
		{0, 0},
		{least, -least, 0},
		{100 * least, 37 * least, -least},
		{math.MaxFloat32, -math.MaxFloat32, 0},
		{0.1, -0.1},
	} {
		assert.Equal(t, values, dequantize(quantize(values), len(values)))
	}

	assert.Equal(t, []float32{1000, 0}, dequantize(quantize([]float32{1000, 3}), 2), "a small value beside a large one")

	for _, special := range []float64{math.NaN(), math.Inf(1), math.Inf(-1)} {
		values := slices.Repeat([]float32{1}, reduce.BlockElements+1)
		values[5] = float32(special)
		got := dequantize(quantize(values), len(values))
		assert.True(t, isNaN(got[5]), special)
		assert.Equal(t, float32(1), got[reduce.BlockElements], "the next block")
	}
}

// quantizedSum adds the inputs like a ring.
func quantizedSum(t *testing.T, inputs [][]float32) []float32 {
	r, err := reduce.Sum.Narrow().Reducer(reduce.Int8Block)
	require.NoError(t, err)

	sum := quantize(inputs[0])
	for _, input := range inputs[1:] {
		r.Reduce(sum, 0, sum, quantize(input))
	}
	return dequantize(sum, len(inputs[0]))
}

// TestQuantizedBound checks the bound that Op.Quantized documents, on inputs of all magnitudes.
func TestQuantizedBound(t *testing.T) {
	random := testenv.Rand(t)
	for range 300 {
		ranks := 1 + random.IntN(20)
		exponent := random.IntN(270) - 152
		inputs := make([][]float32, ranks)
		exact := make([]float64, reduce.BlockElements)
		sumOfLargest := 0.0
		for rank := range inputs {
			largest := 0.0
			for i := range exact {
				x := float32(math.Ldexp(random.ExpFloat64()-0.5, exponent))
				inputs[rank] = append(inputs[rank], x)
				exact[i] += float64(x)
				largest = max(largest, math.Abs(float64(x)))
			}
			sumOfLargest += largest
		}

		bound := sumOfLargest*(math.Pow(1+1.0/253, float64(ranks))-1) + float64(2*ranks)*math.SmallestNonzeroFloat32
		for i, got := range quantizedSum(t, inputs) {
			require.InDelta(t, exact[i], got, bound, "%d ranks, exponent %d", ranks, exponent)
		}
	}
}

func TestQuantizedTypicalError(t *testing.T) {
	random := testenv.Rand(t)
	for ranks, limit := range map[int]float64{8: 0.016, 64: 0.04} {
		inputs := make([][]float32, ranks)
		exact := make([]float64, 200*reduce.BlockElements)
		for rank := range inputs {
			for i := range exact {
				x := float32(random.NormFloat64())
				inputs[rank] = append(inputs[rank], x)
				exact[i] += float64(x)
			}
		}

		var errors, squares float64
		for i, got := range quantizedSum(t, inputs) {
			errors += (float64(got) - exact[i]) * (float64(got) - exact[i])
			squares += exact[i] * exact[i]
		}
		relative := math.Sqrt(errors / squares)
		t.Logf("%d ranks: %.2f%%", ranks, 100*relative)
		assert.Less(t, relative, limit, "%d ranks", ranks)
	}
}

func TestWireType(t *testing.T) {
	tests := []struct {
		op        reduce.Op
		typ, want reduce.Type
		ranks     int
	}{
		{reduce.Sum, reduce.BF16, reduce.Float32, 8},
		{reduce.Sum.Narrow(), reduce.BF16, reduce.BF16, 8},
		{reduce.Sum.Quantized(), reduce.BF16, reduce.Int8Block, 8},
		{reduce.Avg.Wide().Quantized().Prescale(2), reduce.Float32, reduce.Int8Block, 8},
		{reduce.Avg.Quantized().Narrow(), reduce.F16, reduce.F16, 8},
		{reduce.Sum.Quantized(), reduce.Float64, reduce.Float64, 8},
		{reduce.Prod.Quantized(), reduce.Float32, reduce.Float32, 8},
		{reduce.Max.Quantized(), reduce.Float32, reduce.Float32, 8},
		{reduce.Sum, reduce.Int8, reduce.Int8, 8},
		{reduce.Sum, reduce.Int64, reduce.Int64, 8},
		{reduce.Avg, reduce.Int8, reduce.Int16, 256},
		{reduce.Avg, reduce.Int8, reduce.Int32, 257},
		{reduce.Avg, reduce.Uint8, reduce.Uint16, 256},
		{reduce.Avg, reduce.Uint16, reduce.Uint32, 65536},
		{reduce.Avg, reduce.Int16, reduce.Int64, 65537},
		{reduce.Avg, reduce.Int32, reduce.Int64, 3},
		{reduce.Avg, reduce.Int64, reduce.Int128, 3},
	}
	for _, test := range tests {
		assert.Equal(t, test.want, test.op.WireType(test.typ, test.ranks), "%v of %v on %d ranks", test.op, test.typ, test.ranks)
	}
}

// BenchmarkQuantized reports the bytes per second of the unquantized values.
func BenchmarkQuantized(b *testing.B) {
	const n = 64 << 10
	random := rand.New(rand.NewPCG(1, 2))
	normal := make([]float32, n)
	for i := range normal {
		normal[i] = float32(random.NormFloat64())
	}
	blocks := quantize(normal)

	run := func(name string, typ reduce.Type, f func()) {
		b.Run(fmt.Sprint(name, "/", typ), func(b *testing.B) {
			b.SetBytes(int64(n * typ.Size()))
			for b.Loop() {
				f()
			}
		})
	}
	for _, typ := range quantizable {
		values := valuesAs(typ, normal)
		run("quantize", typ, func() { reduce.Convert(blocks, reduce.Int8Block, values, typ, 1) })
		run("dequantize", typ, func() { reduce.Convert(values, typ, blocks, reduce.Int8Block, 1) })
	}

	sum, err := reduce.Sum.Kernel(reduce.Int8Block)
	require.NoError(b, err)
	dst := make([]byte, len(blocks))
	run("sum", reduce.Float32, func() { sum(dst, blocks, blocks) })
}
