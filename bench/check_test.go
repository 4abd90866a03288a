package bench

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/reduce"
)

// reduction returns the first total elements of the expected result.
func reduction(c *checker, total int) []byte {
	out := make([]byte, total*c.typ.Size())
	c.checkReduced(nil, 0, c.ranks)
	c.tile(out, 0, func(part, want []byte, _ int) { copy(part, want) })
	return out
}

func TestCheckerFindsEveryWrongElement(t *testing.T) {
	const total = 2*period + 17
	c := newChecker(pattern{typ: reduce.F16, op: reduce.Sum, ranks: 3, seed: 1}, total)
	got := reduction(c, total)
	if res := c.checkReduced(got, 0, 3); res.wrong != 0 || res.checked != total {
		t.Fatalf("correct result: %+v, want all elements checked and none wrong", res)
	}
	for _, i := range []int{0, 1, period - 1, period, 2 * period, total - 1} {
		got[2*i] ^= 1
		if res := c.checkReduced(got, 0, 3); res.wrong != 1 {
			t.Errorf("element %d is wrong: %+v", i, res)
		}
		got[2*i] ^= 1
	}
	for i := range got {
		got[i] ^= 0x40
	}
	if res := c.checkReduced(got, 0, 3); res.wrong != total {
		t.Errorf("found %d wrong elements, want %d", res.wrong, total)
	}
}

// TestCheckerAtAnOffset checks a block that spans a period boundary.
func TestCheckerAtAnOffset(t *testing.T) {
	const total, first = 3 * period, period - 5
	c := newChecker(pattern{typ: reduce.Int32, op: reduce.Max, ranks: 2, seed: 1}, total)
	block := reduction(c, total)[first*4 : first*4+40000]
	if res := c.checkReduced(block, first, 2); res.wrong != 0 || res.checked != 10000 {
		t.Errorf("correct block: %+v, want 10000 checked and none wrong", res)
	}
	if res := c.checkReduced(block, first+1, 2); res.wrong < 9000 {
		t.Errorf("a block that is off by one has %d wrong elements", res.wrong)
	}
}

func TestCheckerCopied(t *testing.T) {
	const total = period + 100
	c := newChecker(pattern{typ: reduce.Uint8, ranks: 4, seed: 9}, total)
	got := make([]byte, 5000)
	c.fillInput(got, 2)
	if res := c.checkCopied(got, 2, 0); res.wrong != 0 || res.checked != 5000 {
		t.Errorf("own data: %+v, want 5000 checked and none wrong", res)
	}
	for name, res := range map[string]checkResult{"another rank's data": c.checkCopied(got, 3, 0),
		"a shifted block": c.checkCopied(got, 2, 77)} {
		if res.wrong < 4500 {
			t.Errorf("%s has %d wrong elements", name, res.wrong)
		}
	}
}

func TestPoison(t *testing.T) {
	for _, n := range []int{0, 1, 2, 3, 1000} {
		b := make([]byte, n)
		poison(b)
		for i, v := range b {
			assert.EqualValues(t, 0xa5, v, "byte %d of %d", i, n)
		}
	}
}
