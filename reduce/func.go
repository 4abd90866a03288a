package reduce

import (
	"fmt"
	"runtime/debug"
	"sync"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
)

// Func returns a user-defined operator on elements of type T, like MPI_Op_create. f must compute
// inout[i] = in[i] ∘ inout[i], where in comes from the lower ranks. name appears in errors and must
// be the same on all ranks. Ranks compare operators by name, so a commutative one named "sum"
// matches [Sum] on another rank. Each call returns a distinct Op.
//
// T may be any type that [CheckType] accepts, including a struct or an array. For other types,
// using the operator returns an error.
//
// A commutative operator may be applied to the ranks' inputs in any order, and a non-commutative
// one is applied in rank order. In both cases the grouping is unspecified, so ∘ must be associative
// to within the error that the caller accepts.
//
// f is called on chunks of the data, possibly from several goroutines at once, so it must be
// deterministic and elementwise. Its arguments have equal lengths and do not overlap. f must not
// modify in or retain either slice. It must not wait for a collective of the group that is running it, or
// close that group; like locking a mutex twice, that deadlocks.
func Func[T any](name string, commutative bool, f func(in, inout []T)) Op {
	d := &definition{
		name:        name,
		commutative: commutative,
		userType:    TypeOf[T](),
		userErr:     CheckType[T](),
	}
	if d.userErr == nil {
		u := &userOp[T]{name: name, f: f, tile: tileElements(d.userType)}
		d.userVariants = []variant{{Name: "generic", Kernel: u.kernel}}
	}
	return Op{definition: d}
}

// PanicError describes a panic in a user-defined operator.
type PanicError struct {
	Op    string // name given to Func
	Value any    // value passed to panic
	Stack []byte // stack trace, as formatted by runtime/debug.Stack
}

// Error returns the operator's name and the panic value.
func (e *PanicError) Error() string {
	return fmt.Sprintf("reduce: operator %q panicked: %v", e.Op, e.Value)
}

// Unwrap returns Value when it is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// userOp adapts a user's function to the kernel signature.
type userOp[T any] struct {
	name    string
	f       func(in, inout []T)
	tile    int       // length of a scratch buffer, in elements
	scratch sync.Pool // of *[]T
}

// kernel computes dst = a ∘ b. f computes only b = a ∘ b, so unless dst is b, it has to work on
// a copy of b.
func (u *userOp[T]) kernel(dst, a, b []byte) {
	checkLengths(dst, a, b)
	if len(dst) == 0 {
		return
	}
	defer u.wrapPanic()

	if &dst[0] == &a[0] {
		u.intoA(mem.SliceOf[T](a), mem.SliceOf[T](b))
		return
	}
	if &dst[0] != &b[0] {
		preempt.Copy(dst, b)
	}
	u.f(mem.SliceOf[T](a), mem.SliceOf[T](dst))
}

// intoA computes a = a ∘ b. Because f overwrites its second operand, b is copied to scratch memory
// one tile at a time.
func (u *userOp[T]) intoA(a, b []T) {
	scratch, _ := u.scratch.Get().(*[]T)
	if scratch == nil {
		scratch = new([]T)
		*scratch = make([]T, u.tile)
	}

	tile := *scratch
	for len(a) > 0 {
		n := copy(tile, b)
		u.f(a[:n:n], tile[:n:n])
		copy(a, tile[:n])
		a, b = a[n:], b[n:]
	}
	u.scratch.Put(scratch)
}

// wrapPanic, when deferred, wraps a panic in a PanicError.
func (u *userOp[T]) wrapPanic() {
	if r := recover(); r != nil {
		//nolint:forbidigo // re-raises the user function's panic
		panic(&PanicError{Op: u.name, Value: r, Stack: debug.Stack()})
	}
}
