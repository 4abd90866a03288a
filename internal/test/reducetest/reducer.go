package reducetest

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// Ops returns the built-in operators that support typ, including the Narrow and Wide forms that
// change the accumulator type.
func Ops(typ reduce.Type) []reduce.Op {
	var all []reduce.Op
	for _, op := range reduce.Ops() {
		if !op.Supports(typ) {
			continue
		}
		all = append(all, op)
		for _, form := range []reduce.Op{op.Narrow(), op.Wide()} {
			if form.Accumulator(typ) != op.Accumulator(typ) {
				all = append(all, form)
			}
		}
	}
	return all
}

// RunReducer runs a subtest that compares got, an implementation of reduce.Reducer.Reduce for op on
// typ, with [ReferenceReducer].
//
// For each number of inputs in counts, it tests every length from 0 to 257 elements. It then tests
// one buffer that spans several tiles. The alignment, the input that dst aliases, if any, and
// whether the result is final are chosen at random. Writes outside dst and NaNs are treated as in
// [RunKernel].
func RunReducer(t *testing.T, name string, op reduce.Op, typ reduce.Type,
	got func(dst []byte, ranks int, xs ...[]byte), counts ...int) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		want, err := ReferenceReducer(op, typ)
		if err != nil {
			t.Fatal(err)
		}
		c := reducerCheck{
			comparison: comparison{op: op, typ: typ},
			got:        got,
			want:       want,
			values:     newValues(typ, testenv.Rand(t)),
		}

		for _, count := range counts {
			c.generate(count)
			for n := range maxLength + 1 {
				if err := c.checkRandom(n); err != nil {
					t.Fatalf("%v on %v: %v", op, typ, err)
				}
			}
		}

		const severalTiles = 17_001 // bytes; a Reducer's tiles have at most 8 KiB
		n := c.repeat(severalTiles)
		if err := c.checkRandom(n); err != nil {
			t.Errorf("%v on %v: %v", op, typ, err)
		}
	})
}

// reducerCheck holds a reducer under test, its reference and the test data.
type reducerCheck struct {
	comparison
	got, want func(dst []byte, ranks int, xs ...[]byte)
	values    *values
	operands  [][]byte
	results   map[int][]byte // expected results, keyed by the ranks argument
}

// generate creates count operands of maxLength elements and the expected results. Shorter tests use
// prefixes of them.
func (c *reducerCheck) generate(count int) {
	c.operands = nil
	for range count {
		c.operands = append(c.operands, c.values.summands(maxLength))
	}

	c.results = map[int][]byte{}
	for _, ranks := range []int{0, c.finalRanks()} {
		c.results[ranks] = make([]byte, len(c.operands[0]))
		c.want(c.results[ranks], ranks, c.operands...)
	}
}

// finalRanks returns the ranks argument for a final result. It differs from the number of operands,
// so that dividing by the wrong one is noticed.
func (c *reducerCheck) finalRanks() int { return len(c.operands) + 2 }

// repeat extends the operands and results to at least n bytes by repeating them, and returns the
// new number of elements.
func (c *reducerCheck) repeat(n int) int {
	times := 1 + n/len(c.operands[0])
	for i, x := range c.operands {
		c.operands[i] = bytes.Repeat(x, times)
	}
	for ranks, x := range c.results {
		c.results[ranks] = bytes.Repeat(x, times)
	}
	return maxLength * times
}

// checkRandom checks the first n elements with random alignment and aliasing.
func (c *reducerCheck) checkRandom(n int) error {
	random := c.values.rand
	count := len(c.operands)
	ranks := 0
	if final := random.IntN(2) == 1; final {
		ranks = c.finalRanks()
	}
	starts := c.misalignments()
	start := starts[random.IntN(len(starts))]
	alias := random.IntN(count + 1)

	if err := c.check(n*c.typ.Size(), start, alias, ranks); err != nil {
		return fmt.Errorf("%d elements of %d operands, start +%d bytes, dst is operand %d, %d ranks: %w",
			n, count, start, alias, ranks, err)
	}
	return nil
}

// check reduces the first n bytes. dst is the operand with index alias, or a separate buffer if
// alias is out of range.
func (c *reducerCheck) check(n, start, alias, ranks int) error {
	dst := newGuardedBuffer(make([]byte, n), start)
	var inputs []guardedBuffer
	var xs [][]byte
	for i, x := range c.operands {
		g := newGuardedBuffer(x[:n], start)
		if i == alias {
			dst = g
		}
		inputs = append(inputs, g)
		xs = append(xs, g.bytes())
	}

	c.got(dst.bytes(), ranks, xs...)

	if !dst.intact() {
		return fmt.Errorf("wrote outside dst")
	}
	for i, g := range inputs {
		overwritten := i != alias && !bytes.Equal(g.bytes(), c.operands[i][:n])
		if overwritten || !g.intact() {
			return fmt.Errorf("wrote to operand %d", i)
		}
	}
	return c.diff(dst.bytes(), c.results[ranks][:n], c.operands...)
}
