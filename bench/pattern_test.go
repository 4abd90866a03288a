package bench

import (
	"fmt"
	"math"
	"math/big"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// floating reports whether t's elements are floating-point numbers.
func floating(t reduce.Type) bool {
	return slices.Contains([]reduce.Type{reduce.F16, reduce.BF16, reduce.Float32, reduce.Float64}, t)
}

// forEachTypeAndOp calls do with each type and each operator that is defined for it.
func forEachTypeAndOp(do func(typ reduce.Type, op reduce.Op)) {
	for _, typ := range reduce.Types() {
		for _, op := range reduce.Ops() {
			if op.Supports(typ) {
				do(typ, op)
			}
		}
	}
}

// values decodes the elements of type t in b as exact rationals.
func values(t reduce.Type, b []byte) []*big.Rat {
	var out []*big.Rat
	for i := 0; i < len(b); i += t.Size() {
		out = append(out, value(t, b[i:i+t.Size()]))
	}
	return out
}

// complexProduct returns the exact real and imaginary parts of the product of all ranks' element i.
func complexProduct(inputs [][]*big.Rat, i int) [2]*big.Rat {
	mul := func(x, y *big.Rat) *big.Rat { return new(big.Rat).Mul(x, y) }
	re, im := big.NewRat(1, 1), new(big.Rat)
	for _, in := range inputs {
		c, d := in[2*i], in[2*i+1]
		re, im = new(big.Rat).Sub(mul(re, c), mul(im, d)), new(big.Rat).Add(mul(re, d), mul(im, c))
	}
	return [2]*big.Rat{re, im}
}

func value(t reduce.Type, b []byte) *big.Rat {
	r := new(big.Rat)
	switch t {
	case reduce.F16:
		return r.SetFloat64(float64(mem.SliceOf[reduce.Float16](b)[0].Float32()))
	case reduce.BF16:
		return r.SetFloat64(float64(mem.SliceOf[reduce.BFloat16](b)[0].Float32()))
	case reduce.Float32:
		return r.SetFloat64(float64(mem.SliceOf[float32](b)[0]))
	case reduce.Float64:
		return r.SetFloat64(mem.SliceOf[float64](b)[0])
	}
	r.SetString(fmt.Sprint(pattern{typ: t}.decodeInteger(b)))
	return r
}

// bruteForce combines one element of every rank with exact arithmetic.
func bruteForce(t reduce.Type, op reduce.Op, in []*big.Rat) *big.Rat {
	out := new(big.Rat).Set(in[0])
	for _, v := range in[1:] {
		switch op {
		case reduce.Prod:
			out.Mul(out, v)
		case reduce.Min:
			if v.Cmp(out) < 0 {
				out.Set(v)
			}
		case reduce.Max:
			if v.Cmp(out) > 0 {
				out.Set(v)
			}
		case reduce.And:
			out.SetInt(new(big.Int).And(out.Num(), v.Num()))
		case reduce.Or:
			out.SetInt(new(big.Int).Or(out.Num(), v.Num()))
		case reduce.Xor:
			out.SetInt(new(big.Int).Xor(out.Num(), v.Num()))
		default:
			out.Add(out, v)
		}
	}
	ranks := big.NewInt(int64(len(in)))
	switch {
	case op == reduce.Avg && floating(t):
		return rounded(t, out.Quo(out, new(big.Rat).SetInt(ranks)))
	case op == reduce.Avg:
		return out.SetInt(new(big.Int).Quo(out.Num(), ranks)) // truncates
	case floating(t):
		return out
	}
	return wrapped(t, out.Num())
}

// wrapped wraps n around to the range of t.
func wrapped(t reduce.Type, n *big.Int) *big.Rat {
	bits := 8 * t.Size()
	modulus := new(big.Int).Lsh(big.NewInt(1), uint(bits))
	n = new(big.Int).Mod(n, modulus)
	if strings.HasPrefix(t.String(), "int") && n.Bit(bits-1) == 1 {
		n.Sub(n, modulus)
	}
	return new(big.Rat).SetInt(n)
}

// rounded returns the value of type t nearest to v.
func rounded(t reduce.Type, v *big.Rat) *big.Rat {
	f32, _ := v.Float32()
	f64, _ := v.Float64()
	switch t {
	case reduce.F16:
		f64 = float64(reduce.NewFloat16(f32).Float32())
	case reduce.BF16:
		f64 = float64(reduce.NewBFloat16(f32).Float32())
	case reduce.Float32:
		f64 = float64(f32)
	}
	return new(big.Rat).SetFloat64(f64)
}

// TestExpected compares the checker's reference with exact arithmetic.
func TestExpected(t *testing.T) {
	const n = 97
	forEachTypeAndOp(func(typ reduce.Type, op reduce.Op) {
		for ranks := 1; ranks <= 8; ranks++ {
			p := pattern{typ: typ, op: op, ranks: ranks, seed: uint64(ranks)}
			inputs := make([][]*big.Rat, ranks)
			for rank := range ranks {
				b := make([]byte, n*typ.Size())
				p.fill(b, rank, 0)
				inputs[rank] = values(typ.Component(), b)
			}
			ck := newChecker(p, n)
			ck.checkReduced(nil, 0, ranks)
			for i, got := range values(typ.Component(), ck.want) {
				var in []*big.Rat
				for rank := range ranks {
					in = append(in, inputs[rank][i])
				}
				want := bruteForce(typ.Component(), op, in)
				if typ != typ.Component() && op == reduce.Prod {
					want = complexProduct(inputs, i/2)[i%2]
				}
				if got.Cmp(want) != 0 {
					t.Fatalf("%v %v of %d ranks, element %d: %v; want %v from %v", typ, op, ranks, i, got, want, in)
				}
			}
		}
	})
}

// TestExactInAnyOrder checks that reducing 64 inputs forward, backward and pairwise gives identical
// bits.
func TestExactInAnyOrder(t *testing.T) {
	const n, ranks = 500, 64
	forEachTypeAndOp(func(typ reduce.Type, op reduce.Op) {
		reducer, err := op.Reducer(typ)
		require.NoError(t, err)
		p := pattern{typ: typ, op: op, ranks: ranks, seed: 5}
		var in [][]byte
		for rank := range ranks {
			in = append(in, make([]byte, n*typ.Size()))
			p.fill(in[rank], rank, 0)
		}
		forwards, backwards := make([]byte, n*typ.Size()), make([]byte, n*typ.Size())
		reducer.Reduce(forwards, 0, in...)
		slices.Reverse(in)
		reducer.Reduce(backwards, 0, in...)
		for step := 1; step < ranks; step *= 2 {
			for i := 0; i < ranks; i += 2 * step {
				reducer.Reduce(in[i], 0, in[i], in[i+step])
			}
		}
		if string(forwards) != string(backwards) || string(forwards) != string(in[0]) {
			t.Errorf("%v %v depends on the reduction order", typ, op)
		}
	})
}

// TestEveryInputAffectsResult checks that omitting one of 16 inputs changes the result.
func TestEveryInputAffectsResult(t *testing.T) {
	const n, ranks = 1000, 16
	forEachTypeAndOp(func(typ reduce.Type, op reduce.Op) {
		reducer, err := op.Reducer(typ)
		require.NoError(t, err)
		var in [][]byte
		for rank := range ranks {
			in = append(in, make([]byte, n*typ.Size()))
			pattern{typ: typ, op: op, ranks: ranks, seed: 3}.fill(in[rank], rank, 0)
		}
		all, allButFirst := make([]byte, n*typ.Size()), make([]byte, n*typ.Size())
		reducer.Reduce(all, ranks, in...)
		reducer.Reduce(allButFirst, ranks, in[1:]...)
		assert.NotEqual(t, all, allButFirst, "%v %v", typ, op)
	})
}

// TestPatternVaries checks that inputs differ between ranks and seeds.
func TestPatternVaries(t *testing.T) {
	forEachTypeAndOp(func(typ reduce.Type, op reduce.Op) {
		seen := map[string]string{}
		for seed := range uint64(3) {
			for rank := range 5 {
				b := make([]byte, 64*typ.Size())
				pattern{typ: typ, op: op, ranks: 5, seed: seed}.fill(b, rank, 0)
				label := fmt.Sprintf("seed %d rank %d", seed, rank)
				if other, ok := seen[string(b)]; ok {
					t.Errorf("%v %v: %s and %s have the same input", typ, op, label, other)
				}
				seen[string(b)] = label
			}
		}
	})
}

func TestExactIntegers(t *testing.T) {
	for typ, digits := range map[reduce.Type]int{reduce.BF16: 8, reduce.F16: 11, reduce.Float32: 24} {
		assert.Equal(t, int(math.Exp2(float64(digits))), exactIntegers(typ), typ)
	}
}
