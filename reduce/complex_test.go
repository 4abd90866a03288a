package reduce_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/reduce"
)

func checkComplex[T complex64 | complex128](t *testing.T) {
	assert.Equal(t, T(9-3i), reduceValues[T](t, reduce.Sum, 1+2i, 3-4i, 5-1i))
	assert.Equal(t, T(3-1i), reduceValues[T](t, reduce.Avg, 1+2i, 3-4i, 5-1i))
	assert.Equal(t, T((1+2i)*(3-4i)*(5-1i)), reduceValues[T](t, reduce.Prod, 1+2i, 3-4i, 5-1i))

	assert.Equal(t, []complex64{1 - 2i}, converted[complex64, T](0.5, 2-4i))
	assert.Equal(t, []complex128{1 - 2i}, converted[complex128, T](0.5, 2-4i))
	assert.Panics(t, func() { converted[float64, T](1, 1i) }, "complex to real")
}

func TestComplex(t *testing.T) {
	t.Run("complex64", checkComplex[complex64])
	t.Run("complex128", checkComplex[complex128])
}

// TestComplexProductIsNotFused squares a+ai, where a·a is inexact. The real part is zero only if
// both products are rounded; a fused multiply-add would leave the rounding error of one of them.
func TestComplexProductIsNotFused(t *testing.T) {
	const x = 0.1 + 0.1i
	assert.Zero(t, real(reduceValues[complex64](t, reduce.Prod, x, x)))
	assert.Zero(t, real(reduceValues[complex128](t, reduce.Prod, x, x)))
}

func TestComplexWide(t *testing.T) {
	assert.Equal(t, complex64(0), reduceValues[complex64](t, reduce.Sum, 1e8i, 1i, -1e8i))
	assert.Equal(t, complex64(1i), reduceValues[complex64](t, reduce.Sum.Wide(), 1e8i, 1i, -1e8i))

	const x = 4097 + 4096i // 4097² is not representable in float32
	assert.Equal(t, float32(8192), real(reduceValues[complex64](t, reduce.Prod, x, x)))
	assert.Equal(t, float32(8193), real(reduceValues[complex64](t, reduce.Prod.Wide(), x, x)))
}
