package reduce_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/reduce"
)

func TestBuiltInTypesAndOps(t *testing.T) {
	for _, typ := range reduce.Types() {
		if typ == 0 || typ.Size() == 0 {
			t.Errorf("%v has size %d", typ, typ.Size())
		}
	}

	for _, op := range reduce.Ops() {
		if !op.Valid() || !op.Commutative() {
			t.Errorf("%v is not valid and commutative", op)
		}
	}

	for name, op := range map[string]reduce.Op{
		"sum-narrow": reduce.Sum.Narrow(),
		"prod-wide":  reduce.Prod.Narrow().Wide(), // the last call wins
		"max":        reduce.Max.Wide(),           // Wide does not affect Max
	} {
		assert.Equal(t, name, op.String())
	}
	assert.True(t, reduce.Max.Wide() == reduce.Max, "equal names must mean equal operators")
}

func TestZeroValuesAreInvalid(t *testing.T) {
	var op reduce.Op
	var typ reduce.Type
	assert.False(t, op.Valid())
	assert.False(t, op.Commutative())
	assert.Nil(t, op.Finish(reduce.Int8))
	assert.Zero(t, typ.Size())

	for _, c := range []struct {
		op  reduce.Op
		typ reduce.Type
	}{
		{op, reduce.Int8},
		{reduce.Sum, 0},
		{reduce.Sum, 200}, // neither built in nor opaque
		{op.Wide().Prescale(2), reduce.Int8},
	} {
		_, err := c.op.Kernel(c.typ)
		assert.Error(t, err, "Kernel of %v on %v", c.op, c.typ)
		if reduce.Variants(c.op, c.typ) != nil {
			t.Errorf("%v on %v has variants", c.op, c.typ)
		}
	}

	if op.String() == "" || typ.String() != "reduce.Type(0)" {
		t.Errorf("zero values print as %q and %q", op, typ)
	}
}

// TestSupports checks that unsupported combinations of operator and type return a clear error.
func TestSupports(t *testing.T) {
	user := reduce.Func("user", false, func(in, inout []bool) {})
	type foreignHalf reduce.BFloat16

	for _, c := range []struct {
		op      reduce.Op
		typ     reduce.Type
		wantErr string // empty if supported
	}{
		{reduce.And, reduce.Int16, ""},
		{reduce.Xor, reduce.Bool, ""},
		{reduce.Max, reduce.Bool, ""},
		{reduce.Sum.Prescale(2), reduce.BF16, ""},
		{reduce.Avg.Wide().Prescale(0), reduce.Float64, ""},
		{user, reduce.Bool, ""},
		{reduce.Prod.Wide(), reduce.Complex64, ""},
		{reduce.Avg.Prescale(2), reduce.Complex128, ""},
		{reduce.Func("half", true, func(in, inout []foreignHalf) {}), reduce.TypeOf[foreignHalf](), ""},
		{reduce.Avg, reduce.Int128, ""},

		{reduce.Or, reduce.Float32, `"or" is not defined for float32`},
		{reduce.Sum, reduce.Bool, `"sum" is not defined for bool`},
		{reduce.Avg.Narrow(), reduce.Bool, `"avg-narrow" is not defined for bool`},
		{reduce.Min, reduce.Int128, `"min" is not defined for int128`},

		{reduce.Sum.Prescale(2), reduce.Int8, `"sum-scaled" is not defined for int8: only sum and avg of floating-point`},
		{reduce.Prod.Prescale(1), reduce.Float32, `"prod-scaled" is not defined for float32: only sum and avg of floating-point`},
		{reduce.Prod.Prescale(1), reduce.Complex64, "only sum and avg"},
		{user.Prescale(2), reduce.Bool, "only sum and avg"},

		{reduce.Min, reduce.Complex64, `"min" is not defined for complex64: complex numbers support only`},
		{reduce.Max, reduce.Complex128, "complex numbers support only"},
		{reduce.Xor, reduce.Complex128, "complex numbers support only"},

		{reduce.Avg, reduce.TypeOf[[3]float32](), "create one with reduce.Func"},
		{reduce.Sum, reduce.TypeOf[foreignHalf](), "convert the slice with mem.SliceOf"},
		{user, reduce.TypeOf[[3]bool](), "was created for bool, not for opaque(3 bytes"},
		{user, 0, "invalid element type"},
		{reduce.Func("concat", false, func(in, inout []string) {}), 0, `string contains pointers`},
	} {
		supported := c.wantErr == ""
		assert.Equal(t, supported, c.op.Supports(c.typ), "%v on %v", c.op, c.typ)

		_, kernelErr := c.op.Kernel(c.typ)
		_, reducerErr := c.op.Reducer(c.typ)
		for _, err := range []error{kernelErr, reducerErr} {
			if supported {
				assert.NoError(t, err)
			} else {
				assert.ErrorContains(t, err, c.wantErr)
			}
		}
	}
}

func TestPrescale(t *testing.T) {
	op := reduce.Sum.Wide().Prescale(3).Prescale(0.5)
	factor, scaled := op.Factor()
	assert.True(t, scaled)
	assert.Equal(t, 1.5, factor)
	assert.Equal(t, "sum-wide-scaled", op.String())
	assert.Equal(t, reduce.Sum.Prescale(2).String(), reduce.Sum.Prescale(1).String(), "the name must not depend on the factor")

	assert.True(t, op.Unscaled() == reduce.Sum.Wide(), "Unscaled is %v", op.Unscaled())
	assert.True(t, op.Base() == reduce.Sum, "Base is %v", op.Base())
	factor, scaled = op.Unscaled().Factor()
	assert.False(t, scaled)
	assert.Equal(t, 1.0, factor)
}

func TestAccumulators(t *testing.T) {
	for _, c := range []struct {
		op   reduce.Op
		typ  reduce.Type
		want reduce.Type
	}{
		{reduce.Sum, reduce.F16, reduce.Float32},
		{reduce.Avg.Prescale(2), reduce.BF16, reduce.Float32},
		{reduce.Prod.Wide(), reduce.BF16, reduce.Float64},
		{reduce.Sum.Narrow(), reduce.F16, reduce.F16},
		{reduce.Max, reduce.F16, reduce.F16},
		{reduce.Sum, reduce.Float32, reduce.Float32},
		{reduce.Sum.Wide(), reduce.Float32, reduce.Float64},
		{reduce.Sum.Wide(), reduce.Float64, reduce.Float64},
		{reduce.Sum, reduce.Int8, reduce.Int8},
		{reduce.Avg, reduce.Uint32, reduce.Int64},
		{reduce.Avg, reduce.Uint64, reduce.Int128},
		{reduce.Avg.Wide(), reduce.Int64, reduce.Int128},
		{reduce.Avg.Narrow(), reduce.Int64, reduce.Int64},
		{reduce.Avg, reduce.Int128, reduce.Int128},
		{reduce.Sum, reduce.Bool, reduce.Bool},
		{reduce.Avg, reduce.Complex64, reduce.Complex64},
		{reduce.Prod.Wide(), reduce.Complex64, reduce.Complex128},
		{reduce.Sum.Wide(), reduce.Complex128, reduce.Complex128},
		{reduce.Avg, reduce.TypeOf[[3]int8](), reduce.TypeOf[[3]int8]()},
	} {
		assert.Equal(t, c.want, c.op.Accumulator(c.typ), "%v of %v", c.op, c.typ)
	}
}
