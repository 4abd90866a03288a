package reduce_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/reduce"
)

func TestVariants(t *testing.T) {
	for _, op := range reduce.Ops() {
		for _, typ := range sweptTypes() {
			for _, v := range reduce.Variants(op, typ) {
				portable := reduce.Variants(op, typ)[0].Kernel
				reducetest.RunKernel(t, op.String()+"/"+typ.String()+"/"+v.Name, op, typ, v.Kernel, portable)
			}
		}
	}
}

func TestKernelRejectsLengthMismatch(t *testing.T) {
	for _, v := range reduce.Variants(reduce.Sum, reduce.Float32) {
		for short := range 3 {
			operands := [3][]byte{make([]byte, 64), make([]byte, 64), make([]byte, 64)}
			operands[short] = operands[short][:60]
			assert.Panics(t, func() { v.Kernel(operands[0], operands[1], operands[2]) },
				"%s: operand %d has 60 bytes and the others have 64", v.Name, short)
		}
	}
}

func TestKernelDoesNotAllocate(t *testing.T) {
	a, b := make([]byte, 1000), make([]byte, 1000)
	for _, op := range reduce.Ops() {
		for _, typ := range reduce.Types() {
			for _, v := range reduce.Variants(op, typ) {
				assert.Zero(t, testing.AllocsPerRun(10, func() { v.Kernel(b, a, b) }), "%v %v %s", op, typ, v.Name)
			}
			if op.Supports(typ) {
				assert.Zero(t, testing.AllocsPerRun(10, func() { op.Kernel(typ) }), "Kernel of %v %v", op, typ)
			}
			if finish := op.Finish(typ); finish != nil {
				assert.Zero(t, testing.AllocsPerRun(10, func() { finish(a, 3) }), "Finish of %v %v", op, typ)
			}
		}
	}
}

// sweptTypes returns the types for the tests that try every length and alignment.
func sweptTypes() []reduce.Type {
	if testing.Short() {
		return []reduce.Type{reduce.Float32, reduce.BF16}
	}
	return reduce.Types()
}
