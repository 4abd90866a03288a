//go:build !purego

package reduce_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/reduce"
)

// TestNEONIsSelected ensures that the other tests cover the assembly.
func TestNEONIsSelected(t *testing.T) {
	for _, typ := range []reduce.Type{reduce.Float32, reduce.F16, reduce.BF16} {
		for _, op := range []reduce.Op{reduce.Sum, reduce.Prod, reduce.Min, reduce.Max} {
			variants := reduce.Variants(op, typ)
			assert.Equal(t, "neon", variants[len(variants)-1].Name, "%v of %v", op, typ)
		}

		// Each has a portable and a NEON implementation.
		assert.Len(t, reduce.Reducers(reduce.Avg, typ), 2, typ)
		assert.Len(t, reduce.Conversions(typ, reduce.Float32), 2, typ)
		assert.Len(t, reduce.Conversions(reduce.Float32, typ), 2, typ)
	}
}
