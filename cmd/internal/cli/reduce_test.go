package cli

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/reduce"
)

func TestTypesAndOperatorsByName(t *testing.T) {
	for _, want := range reduce.Types() {
		got, err := ElementType(want.String())
		assert.NoError(t, err)
		assert.Equal(t, want, got)
	}
	for _, want := range reduce.Ops() {
		got, err := Operator(want.String())
		assert.NoError(t, err)
		assert.True(t, got == want, "%v is %v", want, got)
	}

	_, err := ElementType("half")
	assert.ErrorContains(t, err, "int8, uint8, int16, uint16, int32, uint32, int64, uint64, "+
		"float16, bfloat16, float32, float64, bool, complex64, complex128")
	_, err = Operator("mean")
	assert.ErrorContains(t, err, "sum, prod, min, max, avg, and, or, xor")
}
