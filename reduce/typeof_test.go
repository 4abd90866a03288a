package reduce_test

import (
	"fmt"
	"math"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/reduce"
)

type (
	weight float32
	sample struct {
		Value float32
		Index [2]int32
	}
	pair[A, B any] struct {
		A A
		B B
	}
)

func TestTypeOf(t *testing.T) {
	assert.Equal(t, reduce.Types(), []reduce.Type{
		reduce.TypeOf[int8](), reduce.TypeOf[uint8](), reduce.TypeOf[int16](), reduce.TypeOf[uint16](),
		reduce.TypeOf[int32](), reduce.TypeOf[uint32](), reduce.TypeOf[int64](), reduce.TypeOf[uint64](),
		reduce.TypeOf[reduce.Float16](), reduce.TypeOf[reduce.BFloat16](), reduce.TypeOf[float32](), reduce.TypeOf[float64](),
		reduce.TypeOf[bool](), reduce.TypeOf[complex64](), reduce.TypeOf[complex128](),
	})

	for _, typ := range append(reduce.Types(), 0, reduce.Int128) {
		assert.False(t, typ.Opaque(), "%v", typ)
	}

	assert.Equal(t, fmt.Sprint("int", strconv.IntSize), reduce.TypeOf[int]().String())
	assert.Equal(t, fmt.Sprint("uint", strconv.IntSize), reduce.TypeOf[uint]().String())
}

func TestNamedTypes(t *testing.T) {
	assert.Equal(t, weight(2.5), reduceValues[weight](t, reduce.Avg, 1, 4))
	assert.Equal(t, time.Minute, reduceValues(t, reduce.Max, time.Second, time.Minute))
	assert.Equal(t, -1, reduceValues(t, reduce.Min, 1, -1))
	assert.Equal(t, uint(1), reduceValues[uint](t, reduce.Min, 1, math.MaxUint))

	type id uint16
	type half reduce.BFloat16
	for _, typ := range []reduce.Type{reduce.TypeOf[id](), reduce.TypeOf[half]()} {
		assert.True(t, typ.Opaque())
		assert.Equal(t, 2, typ.Size())
	}
}

// TestOpaqueEncoding pins the encoding, which must be the same in every process.
func TestOpaqueEncoding(t *testing.T) {
	typ := reduce.TypeOf[sample]()
	assert.Equal(t, reduce.Type(12<<32|0x024e102a), typ) // the size and the layout hash
	assert.Equal(t, "opaque(12 bytes, layout 024e102a)", typ.String())
	assert.Equal(t, typ, reduce.TypeOf[pair[weight, [2]int32]](), "names must not affect the Type")
}

// TestOpaqueLayoutsDiffer uses types that all have 8 bytes, so only the hash can tell them apart.
func TestOpaqueLayoutsDiffer(t *testing.T) {
	all := []reduce.Type{
		reduce.TypeOf[pair[float32, int32]](),
		reduce.TypeOf[pair[int32, float32]](),
		reduce.TypeOf[pair[int32, int8]](),
		reduce.TypeOf[[8]byte](),
		reduce.TypeOf[[2][4]byte](),
		reduce.TypeOf[[4][2]byte](),
		reduce.TypeOf[[4]uint16](),
		reduce.TypeOf[[4]reduce.Float16](),
		reduce.TypeOf[[4]reduce.BFloat16](),
	}
	for i, typ := range all {
		assert.True(t, typ.Opaque())
		assert.Equal(t, 8, typ.Size())
		assert.NotContains(t, all[:i], typ)
	}
}

func checkInvalid[T any](t *testing.T, want string) {
	t.Helper()
	assert.Zero(t, reduce.TypeOf[T]())
	assert.ErrorContains(t, reduce.CheckType[T](), want)
}

func TestCheckType(t *testing.T) {
	assert.NoError(t, reduce.CheckType[int]())
	assert.NoError(t, reduce.CheckType[sample]())
	assert.NoError(t, reduce.CheckType[pair[[0]func(), int]]())

	checkInvalid[*int](t, "*int contains pointers")
	checkInvalid[[2]string](t, ": string contains pointers")
	checkInvalid[any](t, "contains pointers")
	checkInvalid[[]int](t, "allreduce.BroadcastValue, GatherValue, AllGatherValue, SendValue and RecvValue, or Exchange")
	checkInvalid[map[int]int](t, "contains pointers")
	checkInvalid[chan int](t, "contains pointers")
	checkInvalid[func()](t, "contains pointers")
	checkInvalid[pair[int, [2]pair[[]byte, int]]](t, "field B[0].A of type []uint8 contains pointers")

	checkInvalid[struct{}](t, "size is 0 bytes")
	checkInvalid[[0]int](t, "size is 0 bytes")
}

func TestTypeOfDoesNotAllocate(t *testing.T) {
	assert.Zero(t, testing.AllocsPerRun(10, func() {
		reduce.TypeOf[float32]()
		reduce.TypeOf[reduce.Float16]()
		reduce.TypeOf[weight]()
		reduce.TypeOf[sample]()
		reduce.TypeOf[[1 << 20]byte]()
	}))
}

func benchmarkTypeOf[T any](b *testing.B) {
	for b.Loop() {
		reduce.TypeOf[T]()
	}
}

func BenchmarkTypeOf(b *testing.B) {
	b.Run("float32", benchmarkTypeOf[float32])
	b.Run("bfloat16", benchmarkTypeOf[reduce.BFloat16])
	b.Run("named", benchmarkTypeOf[weight])
	b.Run("struct", benchmarkTypeOf[sample])
}
