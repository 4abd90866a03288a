package reduce_test

import (
	"math"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// isNaN reports whether x is a NaN. It is false for the half types, which Go compares as integers.
func isNaN[T reduce.Number](x T) bool { return x != x }

// apply returns a ∘ b after checking that all variants of op agree. It repeats the operands enough
// times to exercise the vector code.
func apply[T reduce.Number](t *testing.T, op reduce.Op, a, b T) T {
	t.Helper()
	const n = 100
	as := slices.Repeat([]T{a}, n)
	bs := slices.Repeat([]T{b}, n)
	dst := make([]T, n)

	for i, v := range reduce.Variants(op, reduce.TypeOf[T]()) {
		previous := dst[0]
		v.Kernel(mem.Of(dst).Bytes(), mem.Of(as).Bytes(), mem.Of(bs).Bytes())

		variantsDiffer := i > 0 && dst[0] != previous && !isNaN(previous)
		for _, got := range dst {
			elementsDiffer := got != dst[0] && !isNaN(dst[0])
			if elementsDiffer || variantsDiffer {
				t.Fatalf("%v %s: %v ∘ %v is %v and %v", op, v.Name, a, b, got, previous)
			}
		}
	}
	return dst[0]
}

func checkOp[T reduce.Number](t *testing.T, op reduce.Op, a, b, want T) {
	t.Helper()
	if got := apply(t, op, a, b); got != want {
		t.Errorf("%v of %v and %v is %v, want %v", op, a, b, got, want)
	}
}

func TestIntegersWrap(t *testing.T) {
	checkOp[int8](t, reduce.Sum, 127, 1, -128)
	checkOp[uint8](t, reduce.Sum, 255, 2, 1)
	checkOp[int32](t, reduce.Sum, math.MaxInt32, 1, math.MinInt32)
	checkOp[uint32](t, reduce.Prod, 1<<31+1, 2, 2)
	checkOp[int64](t, reduce.Sum, math.MinInt64, -1, math.MaxInt64)
	checkOp[uint64](t, reduce.Prod, 1<<63+3, 2, 6)
	checkOp[int8](t, reduce.Prod, -128, -1, -128)
}

func TestIntegerOrder(t *testing.T) {
	checkOp[int8](t, reduce.Min, -1, 1, -1)
	checkOp[uint8](t, reduce.Min, 255, 1, 1)
	checkOp[int32](t, reduce.Max, -1, 1, 1)
	checkOp[uint32](t, reduce.Max, math.MaxUint32, 1, math.MaxUint32)
	checkOp[int64](t, reduce.Max, -1, 1, 1)
	checkOp[uint64](t, reduce.Min, math.MaxUint64, 1, 1)
}

func TestHalfSteps(t *testing.T) {
	half, bf16 := reduce.NewFloat16, reduce.NewBFloat16

	// The spacing is 2 above 2048 in float16 and above 256 in bfloat16, so adding 1 is a tie.
	checkOp(t, reduce.Sum, half(2048), half(1), half(2048))
	checkOp(t, reduce.Sum, half(2050), half(1), half(2052))
	checkOp(t, reduce.Sum, bf16(256), bf16(1), bf16(256))
	checkOp(t, reduce.Sum, bf16(258), bf16(1), bf16(260))

	// 65520 is the smallest value that rounds to infinity.
	checkOp(t, reduce.Sum, half(65504), half(16), reduce.Float16(0x7c00))

	// These are the bits of the smallest subnormals.
	checkOp[reduce.Float16](t, reduce.Sum, 1, 1, 2)
	checkOp[reduce.BFloat16](t, reduce.Sum, 1, 1, 2)

	checkOp(t, reduce.Prod, bf16(3), bf16(5), bf16(15))
	checkOp(t, reduce.Prod, half(-3), half(5), half(-15))
}

// bitsInAllFormats returns the bits of f as a float32, a float64, a float16 and a bfloat16.
func bitsInAllFormats(f float32) []uint64 {
	return []uint64{
		uint64(math.Float32bits(f)),
		math.Float64bits(float64(f)),
		uint64(reduce.NewFloat16(f)),
		uint64(reduce.NewBFloat16(f)),
	}
}

// applyInAllFormats returns the bits of a ∘ b in the same formats as bitsInAllFormats.
func applyInAllFormats(t *testing.T, op reduce.Op, a, b float32) []uint64 {
	return []uint64{
		uint64(math.Float32bits(apply(t, op, a, b))),
		math.Float64bits(apply(t, op, float64(a), float64(b))),
		uint64(apply(t, op, reduce.NewFloat16(a), reduce.NewFloat16(b))),
		uint64(apply(t, op, reduce.NewBFloat16(a), reduce.NewBFloat16(b))),
	}
}

// TestFloatOrder compares bits, because == cannot tell zeros or NaNs apart.
func TestFloatOrder(t *testing.T) {
	minusZero := float32(math.Copysign(0, -1))
	nan := float32(math.NaN())
	canonicalNaNs := []uint64{0x7fc00000, 0x7ff8000000000000, 0x7e00, 0x7fc0}

	for _, c := range []struct {
		op   reduce.Op
		a, b float32
		want []uint64
	}{
		{op: reduce.Min, a: 0, b: minusZero, want: bitsInAllFormats(minusZero)},
		{op: reduce.Max, a: 0, b: minusZero, want: bitsInAllFormats(0)},
		{op: reduce.Min, a: minusZero, b: minusZero, want: bitsInAllFormats(minusZero)},
		{op: reduce.Max, a: minusZero, b: minusZero, want: bitsInAllFormats(minusZero)},
		{op: reduce.Min, a: -1, b: 2, want: bitsInAllFormats(-1)},
		{op: reduce.Max, a: -1, b: 2, want: bitsInAllFormats(2)},
		{op: reduce.Min, a: nan, b: 1, want: canonicalNaNs},
		{op: reduce.Max, a: -nan, b: 1, want: canonicalNaNs},
		{op: reduce.Max, a: nan, b: -nan, want: canonicalNaNs},
	} {
		for _, order := range [][2]float32{{c.a, c.b}, {c.b, c.a}} {
			got := applyInAllFormats(t, c.op, order[0], order[1])
			for i := range got {
				if got[i] != c.want[i] {
					t.Errorf("%v of %v: format %d is %#x, want %#x", c.op, order, i, got[i], c.want[i])
				}
			}
		}
	}
}

func TestNaNPropagates(t *testing.T) {
	nan := float32(math.NaN())
	for _, op := range []reduce.Op{reduce.Sum, reduce.Prod, reduce.Avg} {
		if got := apply(t, op, math.NaN(), 1); !isNaN(got) {
			t.Errorf("%v of NaN and 1 is %v", op, got)
		}
		if got := apply(t, op, reduce.NewBFloat16(1), reduce.NewBFloat16(nan)); !isNaN(got.Float32()) {
			t.Errorf("%v of 1 and NaN is bfloat16 %#x", op, got)
		}
		if got := apply(t, op, reduce.NewFloat16(1), reduce.NewFloat16(nan)); !isNaN(got.Float32()) {
			t.Errorf("%v of 1 and NaN is float16 %#x", op, got)
		}
	}
}
