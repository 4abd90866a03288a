package reduce_test

import (
	"math"
	"math/big"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestReducers(t *testing.T) {
	inputs := []int{1, 2, 3, 4, 5, 6, 7, 8, 9}
	if testing.Short() {
		inputs = []int{2, 5}
	}

	for _, typ := range sweptTypes() {
		for _, op := range reducetest.Ops(typ) {
			for name, r := range reduce.Reducers(op, typ) {
				subtest := op.String() + "/" + typ.String() + "/" + name
				reducetest.RunReducer(t, subtest, op, typ, r.Reduce, inputs...)
			}
		}
	}
}

// reduceValues reduces one element per rank.
func reduceValues[T reduce.Number](t *testing.T, op reduce.Op, xs ...T) T {
	t.Helper()
	r, err := op.Reducer(reduce.TypeOf[T]())
	require.NoError(t, err)

	var operands [][]byte
	for i := range xs {
		operands = append(operands, mem.Of(xs[i:i+1]).Bytes())
	}
	var result [1]T
	r.Reduce(mem.Of(result[:]).Bytes(), len(xs), operands...)
	return result[0]
}

// TestRoundsOnce uses inputs whose result changes if every step is rounded.
func TestRoundsOnce(t *testing.T) {
	half, bf16 := reduce.NewFloat16, reduce.NewBFloat16

	// An intermediate result exceeds 65504, the largest float16.
	assert.Equal(t, half(40000), reduceValues(t, reduce.Avg, half(40000), half(40000)))
	assert.Equal(t, reduce.Float16(0x7c00), reduceValues(t, reduce.Avg.Narrow(), half(40000), half(40000)), "the sum is infinite")
	assert.Equal(t, half(60000), reduceValues(t, reduce.Sum, half(60000), half(60000), half(-60000)))
	assert.Equal(t, half(60000), reduceValues(t, reduce.Prod, half(60000), half(2), half(0.5)))

	// The bfloat16 after 1 is 1 + 1/128, so 1 + 1/256 is a tie that rounds back to 1.
	smallTerms := slices.Repeat([]reduce.BFloat16{bf16(1. / 256)}, 15)
	sixteen := append([]reduce.BFloat16{bf16(1)}, smallTerms...)
	assert.Equal(t, bf16(1+15./256), reduceValues(t, reduce.Sum, sixteen...))
	assert.Equal(t, bf16(1), reduceValues(t, reduce.Sum.Narrow(), sixteen...), "each small term is rounded away")

	// 1e8 + 1 needs more than the 24 bits of a float32.
	assert.Equal(t, float32(1), reduceValues(t, reduce.Sum.Wide(), float32(1e8), 1, -1e8))
	assert.Equal(t, float32(0), reduceValues(t, reduce.Sum, float32(1e8), 1, -1e8))

	// The sums overflow the element type. In int8, 200 wraps to -56.
	assert.Equal(t, int8(100), reduceValues(t, reduce.Avg, int8(100), 100))
	assert.Equal(t, int8(-28), reduceValues(t, reduce.Avg.Narrow(), int8(100), 100))
	assert.Equal(t, uint16(65535), reduceValues(t, reduce.Avg, uint16(65535), 65535, 65535))
	assert.Equal(t, int64(math.MaxInt64), reduceValues(t, reduce.Avg, int64(math.MaxInt64), math.MaxInt64))
	assert.Equal(t, int64(math.MinInt64), reduceValues(t, reduce.Avg, int64(math.MinInt64), math.MinInt64, math.MinInt64))
	assert.Equal(t, uint64(math.MaxUint64-1), reduceValues(t, reduce.Avg, uint64(math.MaxUint64), math.MaxUint64-2))

	assert.Equal(t, int32(-1), reduceValues(t, reduce.Avg, int32(-1), -2), "truncated toward zero")
	assert.True(t, reduceValues(t, reduce.Or, false, true, false))
	assert.False(t, reduceValues(t, reduce.Min, true, false))
	assert.True(t, reduceValues(t, reduce.Xor, true, true, true))
}

// checkAverages compares averages of random integers with exact arithmetic.
func checkAverages[T int8 | uint8 | int32 | uint32 | int64 | uint64](t *testing.T, exact func(T) *big.Int) {
	random := testenv.Rand(t)
	for range 2000 {
		xs := make([]T, 1+random.IntN(20))
		sum := new(big.Int)
		for i := range xs {
			xs[i] = T(random.Uint64()) >> random.IntN(3) // the shift varies the magnitude
			sum.Add(sum, exact(xs[i]))
		}

		want := new(big.Int).Quo(sum, big.NewInt(int64(len(xs))))
		if got := reduceValues(t, reduce.Avg, xs...); exact(got).Cmp(want) != 0 {
			t.Fatalf("the average of %v is %v, want %v", xs, got, want)
		}
	}
}

func TestIntegerAverages(t *testing.T) {
	checkAverages(t, func(x int8) *big.Int { return big.NewInt(int64(x)) })
	checkAverages(t, func(x uint8) *big.Int { return big.NewInt(int64(x)) })
	checkAverages(t, func(x int32) *big.Int { return big.NewInt(int64(x)) })
	checkAverages(t, func(x uint32) *big.Int { return big.NewInt(int64(x)) })
	checkAverages(t, big.NewInt)
	checkAverages(t, func(x uint64) *big.Int { return new(big.Int).SetUint64(x) })
}

// TestHalfTypesAccumulateInFloat32 compares Reduce with a plain float32 loop.
func TestHalfTypesAccumulateInFloat32(t *testing.T) {
	random := testenv.Rand(t)
	for range 2000 {
		var sum float32
		xs := make([]reduce.BFloat16, 2+random.IntN(20))
		for i := range xs {
			xs[i] = reduce.NewBFloat16(float32(random.NormFloat64()))
			sum += xs[i].Float32()
		}
		assert.Equal(t, reduce.NewBFloat16(sum), reduceValues(t, reduce.Sum, xs...), "sum of %v", xs)
		assert.Equal(t, reduce.NewBFloat16(sum/float32(len(xs))), reduceValues(t, reduce.Avg, xs...), "average of %v", xs)
	}
}

// TestForwardedPartialResults checks that forwarding partial results in the accumulator type gives
// the same bits as reducing all inputs at once.
func TestForwardedPartialResults(t *testing.T) {
	for _, typ := range sweptTypes() {
		for _, op := range reducetest.Ops(typ) {
			name := op.String() + "/" + typ.String()
			reducetest.RunReducer(t, name, op, typ, forwardingReducer(t, op, typ), 1, 2, 3)
		}
	}
}

// forwardingReducer returns a function that reduces like the ranks of a ring: each converts its
// input to the accumulator type and adds it to the partial result of the previous one.
func forwardingReducer(t *testing.T, op reduce.Op, typ reduce.Type) func(dst []byte, ranks int, xs ...[]byte) {
	acc := op.Accumulator(typ)
	r, err := op.Narrow().Reducer(acc)
	require.NoError(t, err)

	return func(dst []byte, ranks int, xs ...[]byte) {
		size := len(dst) / typ.Size() * acc.Size()
		sum := make([]byte, size)
		own := make([]byte, size)

		reduce.Convert(sum, acc, xs[0], typ, 1)
		for _, x := range xs[1:] {
			reduce.Convert(own, acc, x, typ, 1)
			r.Reduce(sum, 0, sum, own)
		}

		r.Reduce(sum, ranks, sum) // divides, for Avg
		reduce.Convert(dst, typ, sum, acc, 1)
	}
}

func TestReducerWithFunc(t *testing.T) {
	r, err := appendDigit.Reducer(reduce.Int64)
	require.NoError(t, err)
	reducetest.RunReducer(t, "aliases", appendDigit, reduce.Int64, r.Reduce, 1, 2, 3)
	assert.Equal(t, int64(1234), reduceValues(t, appendDigit, int64(1), 2, 3, 4))

	assert.True(t, r.Op() == appendDigit, "the operator is %v", r.Op())
	assert.Equal(t, reduce.Int64, r.Type())
	assert.Equal(t, "appendDigit of int64", r.String())
}

func TestReducerDoesNotAllocate(t *testing.T) {
	const size = 1008 // whole elements of every type, and a partial last block of 64 bytes
	a := make([]byte, size)
	b := make([]byte, size)
	c := make([]byte, size)

	for _, typ := range reduce.Types() {
		for _, op := range reducetest.Ops(typ) {
			r, err := op.Reducer(typ)
			require.NoError(t, err)
			assert.Zero(t, testing.AllocsPerRun(10, func() {
				r.Reduce(b, 0, a, b)
				r.Reduce(b, 3, a, b, c)
				r.Reduce(b[:16], 3, a[:16])
			}), r)
		}
	}
}

func TestReducerRejectsLengthMismatch(t *testing.T) {
	for _, typ := range []reduce.Type{reduce.Int32, reduce.F16, reduce.Float32} {
		r, err := reduce.Sum.Reducer(typ)
		require.NoError(t, err)
		for short := range 4 {
			x := [4][]byte{make([]byte, 64), make([]byte, 64), make([]byte, 64), make([]byte, 64)}
			x[short] = x[short][:60]
			assert.Panics(t, func() { r.Reduce(x[0], 0, x[1], x[2], x[3]) }, "%v, operand %d", r, short)
		}
	}
}
