package reduce

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
)

// checkQuotients compares every implementation of Avg's final division for T with divide.
func checkQuotients[T Number](t *testing.T, divide func(x T, ranks int) T) {
	t.Helper()
	random := testenv.Rand(t)
	for variant := range quotients(TypeOf[T]()) {
		for n := range 300 {
			for _, misalignment := range []int{0, 1} {
				checkQuotient(t, random, divide, variant, n, misalignment)
			}
		}
	}
}

// checkQuotient divides n random elements by a random number of ranks with one implementation.
func checkQuotient[T Number](t *testing.T, random *rand.Rand, divide func(x T, ranks int) T, variant, n, misalignment int) {
	t.Helper()
	typ := TypeOf[T]()
	ranks := 1 + random.IntN(300)
	sums := make([]T, n)
	raw := mem.Of(sums).Bytes()
	for i := range raw {
		raw[i] = byte(random.Uint32())
	}

	guard := bytes.Repeat([]byte{0xa5}, 64)
	buffer := slices.Concat(make([]byte, misalignment), raw, guard)
	end := misalignment + len(raw)
	x := buffer[misalignment:end]
	finish := quotients(typ)[variant]
	finish(x, ranks)

	for i, sum := range sums {
		got := mem.SliceOf[T](x)[i]
		want := divide(sum, ranks)
		bothNaN := isNaN(got) && isNaN(want)
		if got != want && !bothNaN {
			t.Fatalf("%v variant %d, %d elements, element %d over %d ranks: %v, want %v",
				typ, variant, n, i, ranks, got, want)
		}
	}
	if !bytes.Equal(buffer[end:], guard) {
		t.Fatalf("%v variant %d, %d elements: wrote past the end", typ, variant, n)
	}
}

// isNaN reports whether x is a NaN of any type, including the half types.
func isNaN[T Number](x T) bool {
	switch x := any(x).(type) {
	case Float16:
		return math.IsNaN(float64(x.Float32()))
	case BFloat16:
		return math.IsNaN(float64(x.Float32()))
	}
	return x != x
}

func TestQuotients(t *testing.T) {
	checkQuotients(t, func(x int8, ranks int) int8 { return int8(int(x) / ranks) })
	checkQuotients(t, func(x uint8, ranks int) uint8 { return uint8(int(x) / ranks) })
	checkQuotients(t, func(x int16, ranks int) int16 { return int16(int(x) / ranks) })
	checkQuotients(t, func(x uint16, ranks int) uint16 { return uint16(int(x) / ranks) })
	checkQuotients(t, func(x int32, ranks int) int32 { return x / int32(ranks) })
	checkQuotients(t, func(x uint32, ranks int) uint32 { return x / uint32(ranks) })
	checkQuotients(t, func(x int64, ranks int) int64 { return x / int64(ranks) })
	checkQuotients(t, func(x uint64, ranks int) uint64 { return x / uint64(ranks) })
	checkQuotients(t, func(x float32, ranks int) float32 { return x / float32(ranks) })
	checkQuotients(t, func(x float64, ranks int) float64 { return x / float64(ranks) })
	checkQuotients(t, func(x Float16, ranks int) Float16 { return NewFloat16(x.Float32() / float32(ranks)) })
	checkQuotients(t, func(x BFloat16, ranks int) BFloat16 { return NewBFloat16(x.Float32() / float32(ranks)) })
}

func TestQuotientExamples(t *testing.T) {
	// The number of ranks does not fit in an int8.
	x := []int8{-7, 7, -128, 127}
	Avg.Finish(Int8)(mem.Of(x).Bytes(), 200)
	assert.Equal(t, [4]int8{}, [4]int8(x), "over 200 ranks")

	x = []int8{-7, 7, -128, 127}
	Avg.Finish(Int8)(mem.Of(x).Bytes(), 2)
	assert.Equal(t, [4]int8{-3, 3, -64, 63}, [4]int8(x), "quotients are truncated toward zero")

	for _, op := range []Op{Sum, Prod, Min, Max, {}} {
		if op.Finish(Float32) != nil {
			t.Errorf("Finish of %v is not nil", op)
		}
	}
	if Avg.Finish(0) != nil || Avg.Finish(numTypes) != nil {
		t.Error("Finish of an invalid type is not nil")
	}
}
