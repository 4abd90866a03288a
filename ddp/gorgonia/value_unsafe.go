package gorgonia

import (
	"fmt"
	"reflect"
	"unsafe"

	gg "gorgonia.org/gorgonia"
	"gorgonia.org/tensor"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/mem"
)

// elements returns the memory of v, which is the value or the gradient of n.
func elements[T ddp.Float](n *gg.Node, v gg.Value) ([]T, error) {
	var data any
	switch v := v.(type) {
	case *gg.F32:
		data = unsafe.Slice((*float32)(v), 1)
	case *gg.F64:
		data = unsafe.Slice((*float64)(v), 1)
	case *tensor.Dense:
		contiguous := v.IsNativelyAccessible() && !v.RequiresIterator()
		if contiguous && v.Dtype().Type == reflect.TypeFor[T]() {
			data = mem.SliceOf[T](v.Raw)
		}
	}

	if x, ok := data.([]T); ok && len(x) == size(n) {
		return x, nil
	}
	return nil, fmt.Errorf("ddp/gorgonia: %w: node %q has a %T of %v, want a contiguous value of %T in host memory",
		allreduce.ErrNotSupported, n.Name(), v, n.Dtype(), T(0))
}

// size returns the number of elements of n.
func size(n *gg.Node) int {
	if n.IsScalar() {
		return 1
	}
	return n.Shape().TotalSize()
}
