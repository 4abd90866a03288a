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

// RunKernel runs a subtest that compares k, a kernel of op on typ, with [ReferenceKernel].
//
// It covers every length from 0 to 257 elements; buffers that are aligned, offset by one element
// and offset by one byte; a separate dst, dst == a and dst == b; all pairs of edge cases; and
// random bits. It also detects writes outside dst. NaNs must match bit for bit for reduce.Min and
// reduce.Max; for other operators all NaNs are considered equal.
func RunKernel(t *testing.T, name string, op reduce.Op, typ reduce.Type, k reduce.Kernel) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		want, err := ReferenceKernel(op, typ)
		if err != nil {
			t.Fatal(err)
		}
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
	got, want reduce.Kernel
}

func (c comparison) run(v *values) error {
	for _, start := range []int{0, c.typ.Size(), 1} {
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
		pa, pb, dst := newGuardedBuffer(a, start), newGuardedBuffer(b, start), newGuardedBuffer(make([]byte, len(a)), start)
		switch alias {
		case "a":
			dst = pa
		case "b":
			dst = pb
		}
		c.got(dst.bytes(), pa.bytes(), pb.bytes())
		err := c.diff(dst.bytes(), want, a, b)
		switch {
		case err != nil:
		case !dst.intact() || !pa.intact() || !pb.intact():
			err = fmt.Errorf("wrote outside dst")
		case alias != "a" && !bytes.Equal(pa.bytes(), a):
			err = fmt.Errorf("wrote to a")
		case alias != "b" && !bytes.Equal(pb.bytes(), b):
			err = fmt.Errorf("wrote to b")
		}
		if err != nil {
			return fmt.Errorf("%d elements, start +%d bytes, dst is %s: %w", len(a)/c.typ.Size(), start, alias, err)
		}
	}
	return nil
}

// diff returns an error that describes the first mismatch between got and want, if there is one.
func (c comparison) diff(got, want []byte, operands ...[]byte) error {
	if bytes.Equal(got, want) {
		return nil
	}
	exact := c.op == reduce.Min || c.op == reduce.Max
	part := c.typ.Component()
	for i := range len(got) / part.Size() {
		g, w := bitsAt(part, got, i), bitsAt(part, want, i)
		if g == w || !exact && isNaN(part, g) && isNaN(part, w) {
			continue
		}
		var inputs []uint64
		for _, x := range operands {
			inputs = append(inputs, bitsAt(part, x, i))
		}
		return fmt.Errorf("element %d: %#x gave %#x, want %#x", i*part.Size()/c.typ.Size(), inputs, g, w)
	}
	return nil
}
