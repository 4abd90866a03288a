package record

import (
	"cmp"
	"reflect"

	"github.com/gomlx/compute"
	"github.com/gomlx/compute/dtypes"
	"github.com/gomlx/compute/shapes"
)

// An Expr adds operations to a function and keeps the first error, so that formulas can be nested.
// After an error, its methods return nil.
type Expr struct {
	F   compute.Function
	Err error
}

// Check returns v and keeps err. It takes the results of a method of F.
func (e *Expr) Check(v compute.Value, err error) compute.Value {
	e.Err = cmp.Or(e.Err, err)
	return v
}

// do calls build unless there has been an error, in which case operands may be nil.
func (e *Expr) do(build func() (compute.Value, error)) compute.Value {
	if e.Err != nil {
		return nil
	}
	return e.Check(build())
}

// Apply adds a recorded operation; see [Op.Apply].
func (e *Expr) Apply(o *Op, inputs []compute.Value) []compute.Value {
	outputs := make([]compute.Value, len(o.Outputs))
	if e.Err == nil {
		var applied []compute.Value
		applied, e.Err = o.Apply(e.F, inputs)
		copy(outputs, applied)
	}
	return outputs
}

// Binary applies a method such as compute.Function.Add.
func (e *Expr) Binary(method func(compute.Function, compute.Value, compute.Value) (compute.Value, error),
	x, y compute.Value) compute.Value {
	return e.do(func() (compute.Value, error) { return method(e.F, x, y) })
}

// Reshape returns x with the given dimensions.
func (e *Expr) Reshape(x compute.Value, dims ...int) compute.Value {
	return e.do(func() (compute.Value, error) { return e.F.Reshape(x, dims...) })
}

// Convert returns x with the given element type.
func (e *Expr) Convert(x compute.Value, dtype dtypes.DType) compute.Value {
	return e.do(func() (compute.Value, error) {
		shape, err := e.F.Shape(x)
		if err != nil || shape.DType == dtype {
			return x, err
		}
		return e.F.ConvertDType(x, dtype)
	})
}

// Broadcast expands x, whose axes become the given axes of shape.
func (e *Expr) Broadcast(x compute.Value, shape shapes.Shape, axes ...int) compute.Value {
	return e.do(func() (compute.Value, error) { return e.F.BroadcastInDim(x, shape, axes) })
}

// Scalar returns a constant of the given type.
func (e *Expr) Scalar(dtype dtypes.DType, x float64) compute.Value {
	value := reflect.ValueOf(shapes.CastAsDType(x, dtype))
	flat := reflect.Append(reflect.Zero(reflect.SliceOf(value.Type())), value)
	return e.do(func() (compute.Value, error) { return e.F.Constant(flat.Interface()) })
}

// Slice returns the elements [first, end) of x along one axis.
func (e *Expr) Slice(x compute.Value, axis, first, end int) compute.Value {
	return e.do(func() (compute.Value, error) {
		shape, err := e.F.Shape(x)
		if err != nil {
			return nil, err
		}

		starts := make([]int, shape.Rank())
		limits := shape.Clone().Dimensions
		strides := make([]int, shape.Rank())
		for i := range strides {
			strides[i] = 1
		}
		starts[axis] = first
		limits[axis] = end
		return e.F.Slice(x, starts, limits, strides)
	})
}

// Pad adds zeros before and after x along one axis.
func (e *Expr) Pad(x compute.Value, axis, before, after int) compute.Value {
	return e.do(func() (compute.Value, error) {
		shape, err := e.F.Shape(x)
		if err != nil {
			return nil, err
		}

		padding := make([]compute.PadAxis, shape.Rank())
		padding[axis] = compute.PadAxis{Start: before, End: after}
		return e.F.Pad(x, e.Scalar(shape.DType, 0), padding...)
	})
}

// Concatenate joins values along their first axis.
func (e *Expr) Concatenate(values []compute.Value) compute.Value {
	if len(values) == 1 {
		return values[0]
	}
	return e.do(func() (compute.Value, error) { return e.F.Concatenate(0, values...) })
}

// RandomBits returns the next state of a random number generator, and its output.
func (e *Expr) RandomBits(state compute.Value, shape shapes.Shape, algorithm compute.RNGAlgorithm) (next, bits compute.Value) {
	if e.Err == nil {
		next, bits, e.Err = e.F.RNGBitGenerator(state, shape, algorithm)
	}
	return next, bits
}

// Reduce applies a method such as compute.Function.ReduceSum to the given axes.
func (e *Expr) Reduce(method func(compute.Function, compute.Value, ...int) (compute.Value, error),
	x compute.Value, axes ...int) compute.Value {
	return e.do(func() (compute.Value, error) { return method(e.F, x, axes...) })
}

// Mark returns an Identity of x that is recorded under the given name. F must be a [Function].
func (e *Expr) Mark(name string, x compute.Value) compute.Value {
	return e.do(func() (compute.Value, error) {
		e.F.(*Function).MarkNextIdentity(name)
		return e.F.Identity(x)
	})
}
