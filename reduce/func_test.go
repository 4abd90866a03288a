package reduce_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// appendDigit computes 10a + b, so the result shows the order of the inputs and reveals any input
// that was applied twice.
var appendDigit = reduce.Func("appendDigit", false, func(in, inout []int64) {
	for i := range inout {
		inout[i] += 10 * in[i]
	}
})

func TestFuncPreservesRankOrder(t *testing.T) {
	k, err := appendDigit.Kernel(reduce.Int64)
	require.NoError(t, err)

	const n = 5000 // several tiles
	fill := func(x int64) []int64 { return slices.Repeat([]int64{x}, n) }
	for _, alias := range []string{"neither", "a", "b"} {
		a := fill(1)
		b := fill(2)
		dst := fill(0)
		switch alias {
		case "a":
			dst = a
		case "b":
			dst = b
		}

		k(mem.Of(dst).Bytes(), mem.Of(a).Bytes(), mem.Of(b).Bytes())
		if !slices.Equal(dst, fill(12)) {
			t.Errorf("dst is %s: %v..., want 12", alias, dst[:4])
		}
	}

	if appendDigit.Commutative() {
		t.Error("Commutative() = true, want false")
	}
	reducetest.RunKernel(t, "aliases", appendDigit, reduce.Int64, k, k)
}

func TestFuncRejectsOtherTypes(t *testing.T) {
	const want = `"appendDigit" was created for int64, not for float32`
	_, err := appendDigit.Kernel(reduce.Float32)
	assert.ErrorContains(t, err, want)
	_, err = reducetest.ReferenceReducer(appendDigit, reduce.Float32)
	assert.ErrorContains(t, err, want)

	if v := reduce.Variants(appendDigit, reduce.Float32); len(v) != 0 {
		t.Errorf("variants for another type: %v", v)
	}
	if appendDigit.Finish(reduce.Int64) != nil {
		t.Error("Finish of a user-defined operator is not nil")
	}
}

func TestFuncDoesNotAllocate(t *testing.T) {
	if testenv.Race {
		t.Skip("sync.Pool drops items at random under the race detector")
	}

	k, _ := appendDigit.Kernel(reduce.Int64)
	a := make([]byte, 1<<16)
	b := make([]byte, 1<<16)
	separate := make([]byte, 1<<16)
	for _, dst := range [][]byte{separate, a, b} {
		assert.Zero(t, testing.AllocsPerRun(100, func() { k(dst, a, b) }))
	}
}

func TestFuncPanicNamesOperator(t *testing.T) {
	cause := errors.New("injected failure")
	op := reduce.Func("failing", true, func(in, inout []uint8) { panic(cause) })
	k, err := op.Kernel(reduce.Uint8)
	require.NoError(t, err)

	// The kernel calls the function from a different place if dst is a.
	a, b := make([]byte, 8), make([]byte, 8)
	for _, dst := range [][]byte{b, a} {
		value := panicValue(func() { k(dst, a, b) })
		panicErr, ok := value.(*reduce.PanicError)
		require.True(t, ok, "recovered %v", value)
		assert.Equal(t, "failing", panicErr.Op)
		assert.ErrorIs(t, panicErr, cause)
		assert.Contains(t, string(panicErr.Stack), "func_test.go")
	}
}

// panicValue calls f and returns the value with which it panicked, or nil.
func panicValue(f func()) (value any) {
	defer func() { value = recover() }()
	f()
	return nil
}

// combine computes inout = in ∘ inout for elements of size bytes. Every byte of a result depends on
// the first byte of its element, so the operator is sensitive to element boundaries, and also to
// operand order.
func combine(in, inout []byte, size int) {
	for i := range inout {
		elementStart := i - i%size
		inout[i] += 3*in[i] + in[elementStart]
	}
}

// combineAll returns the reduction of xs with combine, from left to right.
func combineAll(xs [][]byte, size int) []byte {
	result := slices.Clone(xs[0])
	for _, x := range xs[1:] {
		next := slices.Clone(x)
		combine(result, next, size)
		result = next
	}
	return result
}

// checkElementSize reduces several tiles of T with combine, with dst aliasing each input in turn.
func checkElementSize[T any](t *testing.T) {
	random := testenv.Rand(t)
	typ := reduce.TypeOf[T]()
	size := typ.Size()
	op := reduce.Func("combine", false, func(in, inout []T) {
		combine(mem.Of(in).Bytes(), mem.Of(inout).Bytes(), size)
	})
	r, err := op.Reducer(typ)
	require.NoError(t, err)
	reference, err := reducetest.ReferenceReducer(op, typ)
	require.NoError(t, err)

	check := func(n, count, dstIndex int) {
		// The inputs are followed by one buffer that can serve as a separate dst.
		buffers := make([][]byte, count+1)
		for i := range buffers {
			buffers[i] = randomBytes(random, n*size)
		}
		xs := buffers[:count]
		want := combineAll(xs, size)

		got := make([]byte, n*size)
		reference(got, count, xs...)
		require.True(t, slices.Equal(want, got), "reference: %d elements, %d inputs", n, count)

		dst := buffers[dstIndex]
		r.Reduce(dst, count, xs...)
		require.True(t, slices.Equal(want, dst), "%d elements, %d inputs, dst is buffer %d", n, count, dstIndex)
	}

	severalTiles := 3 + 20_000/size
	for _, n := range []int{0, 1, severalTiles} {
		for count := 1; count <= 4; count++ {
			for dstIndex := range count + 1 {
				check(n, count, dstIndex)
			}
		}
	}
}

func TestFuncElementSizes(t *testing.T) {
	testenv.Long(t)
	t.Run("3", checkElementSize[[3]byte])
	t.Run("12", checkElementSize[sample])
	t.Run("24", checkElementSize[[3]float64])
	t.Run("5000", checkElementSize[[5000]byte])
	t.Run("larger than a tile", checkElementSize[[10_001]byte])
}
