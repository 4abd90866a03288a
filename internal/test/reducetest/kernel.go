// Package reducetest checks CPU and device reduction kernels against the reference implementation.
// It also provides test data and a fake GPU.
package reducetest

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// maxLength is the length, in elements, up to which every length is tested.
const maxLength = 257

// RunKernel runs a subtest that compares k, a kernel of op on typ, with the portable kernel want.
//
// It covers every length from 0 to 257 elements; buffers that are aligned, offset by one element
// and offset by one byte; a separate dst, dst == a and dst == b; all pairs of edge cases; and
// random bits. It also detects writes outside dst. NaNs must match bit for bit for reduce.Min and
// reduce.Max; for other operators all NaNs are considered equal.
func RunKernel(t *testing.T, name string, op reduce.Op, typ reduce.Type, k, want func(dst, a, b []byte)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		c := comparison{op: op, typ: typ, got: k, want: want}
		if err := c.run(newValues(typ, testenv.Rand(t))); err != nil {
			t.Errorf("%v on %v: %v", op, typ, err)
		}
	})
}

// comparison holds a kernel under test and its reference.
type comparison struct {
	op        reduce.Op
	typ       reduce.Type
	got, want func(dst, a, b []byte)
}

// misalignments returns the offsets in bytes at which operands are tested: aligned for vectors,
// aligned only for elements, and not aligned at all.
func (c comparison) misalignments() []int { return []int{0, c.typ.Size(), 1} }

func (c comparison) run(v *values) error {
	for _, start := range c.misalignments() {
		for n := range maxLength + 1 {
			if err := c.checkAliasing(v.mixed(n), v.mixed(n), start); err != nil {
				return err
			}
		}

		a, b := v.pairs()
		if err := c.checkAliasing(a, b, start); err != nil {
			return fmt.Errorf("special values: %w", err)
		}

		if err := c.checkAliasing(v.random(1<<12), v.random(1<<12), start); err != nil {
			return fmt.Errorf("random bits: %w", err)
		}
	}
	return nil
}

// checkAliasing checks a ∘ b with a separate dst, dst == a and dst == b.
func (c comparison) checkAliasing(a, b []byte, start int) error {
	want := make([]byte, len(a))
	c.want(want, a, b)

	for _, alias := range []string{"neither", "a", "b"} {
		if err := c.checkCall(want, a, b, start, alias); err != nil {
			return fmt.Errorf("%d elements, start +%d bytes, dst is %s: %w", len(a)/c.typ.Size(), start, alias, err)
		}
	}
	return nil
}

// checkCall calls the kernel once, on guarded copies of a and b. alias names the one that is dst.
func (c comparison) checkCall(want, a, b []byte, start int, alias string) error {
	guardedA := newGuardedBuffer(a, start)
	guardedB := newGuardedBuffer(b, start)
	dst := newGuardedBuffer(make([]byte, len(a)), start)
	switch alias {
	case "a":
		dst = guardedA
	case "b":
		dst = guardedB
	}

	c.got(dst.bytes(), guardedA.bytes(), guardedB.bytes())

	if err := c.diff(dst.bytes(), want, a, b); err != nil {
		return err
	}
	switch {
	case !dst.intact() || !guardedA.intact() || !guardedB.intact():
		return fmt.Errorf("wrote outside dst")
	case alias != "a" && !bytes.Equal(guardedA.bytes(), a):
		return fmt.Errorf("wrote to a")
	case alias != "b" && !bytes.Equal(guardedB.bytes(), b):
		return fmt.Errorf("wrote to b")
	}
	return nil
}

// diff returns an error that describes the first mismatch between got and want, if there is one.
func (c comparison) diff(got, want []byte, operands ...[]byte) error {
	if bytes.Equal(got, want) {
		return nil
	}

	part := c.typ.Component() // complex numbers are compared one part at a time
	for i := range len(got) / part.Size() {
		gotBits := bitsAt(part, got, i)
		wantBits := bitsAt(part, want, i)
		if c.equivalent(gotBits, wantBits) {
			continue
		}

		var inputs []uint64
		for _, x := range operands {
			inputs = append(inputs, bitsAt(part, x, i))
		}
		element := i * part.Size() / c.typ.Size()
		return fmt.Errorf("element %d: %#x gave %#x, want %#x", element, inputs, gotBits, wantBits)
	}
	return nil
}

// equivalent reports whether two results are equal, or are NaNs whose bits the operator does not
// specify.
func (c comparison) equivalent(got, want uint64) bool {
	if got == want {
		return true
	}
	if c.op == reduce.Min || c.op == reduce.Max {
		return false // they return the canonical NaN
	}
	part := c.typ.Component()
	return isNaN(part, got) && isNaN(part, want)
}
