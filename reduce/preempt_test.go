package reduce_test

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// largeOperations returns one operation for each loop that works in pieces. They compute dst from a
// src of the same length.
func largeOperations(t *testing.T) map[string]func(dst, src []byte) {
	kernel, err := reduce.Sum.Kernel(reduce.Float32)
	require.NoError(t, err)
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)
	userKernel, err := reduce.Func("right", false, func(_, _ []float32) {}).Kernel(reduce.Float32)
	require.NoError(t, err)

	return map[string]func(dst, src []byte){
		"kernel":        func(dst, src []byte) { kernel(dst, src, src) },
		"user operator": func(dst, src []byte) { userKernel(dst, src, src) },
		"one input":     func(dst, src []byte) { reducer.Reduce(dst, 0, src) },
		"three inputs":  func(dst, src []byte) { reducer.Reduce(dst, 0, src, src, src) },
		"unscaled":      func(dst, src []byte) { reduce.Convert(dst, reduce.Float32, src, reduce.Float32, 1) },
		"scaled":        func(dst, src []byte) { reduce.Convert(dst, reduce.Float32, src, reduce.Float32, 2) },
		"stream copy":   func(dst, src []byte) { _ = new(hoststream.Stream).Copy(mem.Bytes(dst), mem.Bytes(src)) },
	}
}

func TestLargeOperationsArePreemptible(t *testing.T) {
	testenv.Long(t)
	dst, src := make([]byte, 8*preempt.MaxBytes), make([]byte, 8*preempt.MaxBytes)
	for name, operation := range largeOperations(t) {
		t.Run(name, func(t *testing.T) {
			testenv.CheckPreemptible(t, dst, func() { operation(dst, src) })
		})
	}

	t.Run("finish", func(t *testing.T) {
		finish := reduce.Avg.Finish(reduce.Float32)
		testenv.CheckPreemptible(t, dst, func() { finish(dst, 1<<30) }) // rounds the marks to zero
	})
}

// TestPieces compares one large call with many that are smaller than a piece.
func TestPieces(t *testing.T) {
	const size, small = 2*preempt.MaxBytes + 1000, 4000
	values := make([]float32, size/4)
	for i := range values {
		values[i] = float32(i)
	}
	src := mem.Of(values).Bytes()

	operations := largeOperations(t)
	operations["finish"] = func(dst, src []byte) {
		copy(dst, src)
		reduce.Avg.Finish(reduce.Float32)(dst, 3)
	}
	operations["narrow and widen"] = func(dst, src []byte) {
		narrow := make([]byte, len(src)/2)
		reduce.Convert(narrow, reduce.BF16, src, reduce.Float32, 1)
		reduce.Convert(dst, reduce.Float32, narrow, reduce.BF16, 1)
	}

	for name, operation := range operations {
		got, want := make([]byte, size), make([]byte, size)
		operation(got, src)
		for off := 0; off < size; off += small {
			end := min(off+small, size)
			operation(want[off:end], src[off:end])
		}
		assert.True(t, bytes.Equal(want, got), name)
	}
}
