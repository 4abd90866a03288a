package reduce_test

import (
	"errors"
	"slices"
	"strings"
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
		a, b, dst := fill(1), fill(2), fill(0)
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
	reducetest.RunKernel(t, "aliases", appendDigit, reduce.Int64, k)
}

func TestFuncRejectsOtherTypes(t *testing.T) {
	for _, lookup := range []func() error{
		func() error { _, err := appendDigit.Kernel(reduce.Float32); return err },
		func() error { _, err := reducetest.ReferenceKernel(appendDigit, reduce.Float32); return err },
	} {
		assert.ErrorContains(t, lookup(), `"appendDigit" was created for int64, not for float32`)
	}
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
	a, b, dst := make([]byte, 1<<16), make([]byte, 1<<16), make([]byte, 1<<16)
	for _, to := range [][]byte{dst, a, b} {
		assert.Zero(t, testing.AllocsPerRun(100, func() { k(to, a, b) }))
	}
}

func TestFuncPanicNamesOperator(t *testing.T) {
	cause := errors.New("injected failure")
	op := reduce.Func("failing", true, func(in, inout []uint8) { panic(cause) })
	k, err := op.Kernel(reduce.Uint8)
	require.NoError(t, err)
	for _, same := range []bool{false, true} {
		a, b := make([]byte, 8), make([]byte, 8)
		dst := b
		if same {
			dst = a
		}
		func() {
			defer func() {
				e, ok := recover().(*reduce.PanicError)
				if !ok || e.Op != "failing" || !errors.Is(e, cause) || !strings.Contains(string(e.Stack), "func_test.go") {
					t.Errorf("recovered %v", e)
				}
			}()
			k(dst, a, b)
		}()
	}
}

// checkElementSize reduces several tiles of T with an operator that is sensitive to element
// boundaries and operand order, with dst aliasing each input in turn.
func checkElementSize[T any](t *testing.T) {
	typ, random := reduce.TypeOf[T](), testenv.Rand(t)
	size := typ.Size()
	combine := func(in, inout []byte) {
		for i := range inout {
			inout[i] += 3*in[i] + in[i/size*size]
		}
	}
	op := reduce.Func("combine", false, func(in, inout []T) { combine(mem.Of(in).Bytes(), mem.Of(inout).Bytes()) })
	r, err := op.Reducer(typ)
	require.NoError(t, err)
	reference, err := reducetest.ReferenceReducer(op, typ)
	require.NoError(t, err)
	for _, n := range []int{0, 1, 3 + 20_000/size} {
		for count := 1; count <= 4; count++ {
			for alias := range count + 1 {
				buffers := make([][]byte, count+1)
				for i := range buffers {
					buffers[i] = make([]byte, n*size)
					for j := range buffers[i] {
						buffers[i][j] = byte(random.Uint32())
					}
				}
				xs, want := buffers[:count], slices.Clone(buffers[0])
				for _, x := range xs[1:] {
					next := slices.Clone(x)
					combine(want, next)
					want = next
				}
				got := make([]byte, n*size)
				reference(got, count, xs...)
				require.True(t, slices.Equal(want, got), "reference: %d elements, %d inputs", n, count)
				r.Reduce(buffers[alias], count, xs...)
				require.True(t, slices.Equal(want, buffers[alias]), "%d elements, %d inputs, dst is buffer %d", n, count, alias)
			}
		}
	}
}

func TestFuncElementSizes(t *testing.T) {
	t.Run("3", checkElementSize[[3]byte])
	t.Run("12", checkElementSize[sample])
	t.Run("24", checkElementSize[[3]float64])
	t.Run("5000", checkElementSize[[5000]byte])
	t.Run("larger than a tile", checkElementSize[[10_001]byte])
}
