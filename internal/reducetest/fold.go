package reducetest

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// Ops returns all built in operations that differ on typ, also of those that Narrow and Wide make.
func Ops(typ reduce.Type) (all []reduce.Op) {
	for _, op := range reduce.Ops() {
		for _, variant := range []reduce.Op{op, op.Narrow(), op.Wide()} {
			if op.Supports(typ) && (variant == op || variant.Accumulator(typ) != op.Accumulator(typ)) {
				all = append(all, variant)
			}
		}
	}
	return slices.Compact(all)
}

// RunReducer fails t wherever into, which does what reduce.Fold.Into does for op on typ, differs from reduce.ReferenceFold. It tries
// these counts of operands and, with each, every length from 0 to 257 elements; and a long one. Starts are aligned, off by one element
// or off by one byte, dst has its own memory or is one of the operands, and the closing step is due or not, in a random order. It
// looks for bytes written outside dst. NaN is compared as Run does. name titles the subtest.
func RunReducer(t *testing.T, name string, op reduce.Op, typ reduce.Type, got func(dst []byte, ranks int, xs ...[]byte), counts ...int) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		want, err := reduce.ReferenceReducer(op, typ)
		if err != nil {
			t.Fatal(err)
		}
		f := reducerCheck{comparison: comparison{op: op, typ: typ}, got: got, want: want, values: newValues(typ, testenv.Rand(t))}
		for _, count := range counts {
			f.generate(count)
			for n := range maxLength + 1 {
				if err := f.checkRandom(n); err != nil {
					t.Fatalf("%v on %v: %v", op, typ, err)
				}
			}
		}
		if err := f.checkRandom(f.repeat(17_001)); err != nil {
			t.Errorf("%v on %v: %v", op, typ, err)
		}
	})
}

// reducerCheck is a Fold beside the one that it must agree with, and what they combine.
type reducerCheck struct {
	comparison
	got, want func(dst []byte, ranks int, xs ...[]byte)
	values    *values
	operands  [][]byte
	results   map[int][]byte // by ranks
}

// generate makes count operands of maxLength elements. What they give holds for the first of them, too.
func (f *reducerCheck) generate(count int) {
	f.operands, f.results = nil, map[int][]byte{}
	for range count {
		f.operands = append(f.operands, f.values.summands(maxLength))
	}
	for _, ranks := range []int{0, count + 2} {
		f.results[ranks] = make([]byte, len(f.operands[0]))
		f.want(f.results[ranks], ranks, f.operands...)
	}
}

// repeat makes the operands at least n bytes long, by repeating their elements, and returns how many they are.
func (f *reducerCheck) repeat(n int) int {
	times := 1 + n/len(f.operands[0])
	for i, x := range f.operands {
		f.operands[i] = bytes.Repeat(x, times)
	}
	for ranks, x := range f.results {
		f.results[ranks] = bytes.Repeat(x, times)
	}
	return maxLength * times
}

// checkRandom compares what the first n elements give, somewhere in memory.
func (f *reducerCheck) checkRandom(n int) error {
	count := len(f.operands)
	ranks := (count + 2) * f.values.rand.IntN(2)
	start := []int{0, f.typ.Size(), 1}[f.values.rand.IntN(3)]
	alias := f.values.rand.IntN(count + 1)
	if err := f.check(n*f.typ.Size(), start, alias, ranks); err != nil {
		return fmt.Errorf("%d elements of %d operands, start +%d bytes, dst is operand %d, %d ranks: %w", n, count, start, alias, ranks, err)
	}
	return nil
}

// check combines the first n bytes. dst is operand alias, or none if there is none of that number.
func (f *reducerCheck) check(n, start, alias, ranks int) error {
	dst := newGuardedBuffer(make([]byte, n), start)
	var all []guardedBuffer
	var xs [][]byte
	for i, x := range f.operands {
		p := newGuardedBuffer(x[:n], start)
		if i == alias {
			dst = p
		}
		all, xs = append(all, p), append(xs, p.bytes())
	}
	f.got(dst.bytes(), ranks, xs...)
	if !dst.intact() {
		return fmt.Errorf("wrote outside dst")
	}
	for i, p := range all {
		if !p.intact() || i != alias && !bytes.Equal(p.bytes(), f.operands[i][:n]) {
			return fmt.Errorf("wrote to operand %d", i)
		}
	}
	return f.diff(dst.bytes(), f.results[ranks][:n], f.operands...)
}
