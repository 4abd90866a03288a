package bench

import (
	"fmt"
	"math/big"
	"slices"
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

// inputsOf returns the first n elements of every rank's input.
func inputsOf(p pattern, n int) [][]byte {
	inputs := make([][]byte, p.ranks)
	for rank := range inputs {
		inputs[rank] = make([]byte, n*p.typ.Size())
		p.fill(inputs[rank], rank, 0)
	}
	return inputs
}

// values decodes the elements of type t in b as exact rationals.
func values(t reduce.Type, b []byte) []*big.Rat {
	var out []*big.Rat
	for element := range slices.Chunk(b, t.Size()) {
		out = append(out, value(t, element))
	}
	return out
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

// complexProduct returns the exact real and imaginary parts of the product of all ranks' element i.
// The inputs hold the two parts of each element next to each other.
func complexProduct(inputs [][]*big.Rat, i int) [2]*big.Rat {
	mul := func(x, y *big.Rat) *big.Rat { return new(big.Rat).Mul(x, y) }
	re, im := big.NewRat(1, 1), new(big.Rat)
	for _, input := range inputs {
		factorRe, factorIm := input[2*i], input[2*i+1]
		nextRe := new(big.Rat).Sub(mul(re, factorRe), mul(im, factorIm))
		nextIm := new(big.Rat).Add(mul(re, factorIm), mul(im, factorRe))
		re, im = nextRe, nextIm
	}
	return [2]*big.Rat{re, im}
}

// accumulate replaces total with its exact combination with v. For Avg it adds.
func accumulate(op reduce.Op, total, v *big.Rat) {
	switch op {
	case reduce.Prod:
		total.Mul(total, v)
	case reduce.Min:
		if v.Cmp(total) < 0 {
			total.Set(v)
		}
	case reduce.Max:
		if v.Cmp(total) > 0 {
			total.Set(v)
		}
	case reduce.And:
		total.SetInt(new(big.Int).And(total.Num(), v.Num()))
	case reduce.Or:
		total.SetInt(new(big.Int).Or(total.Num(), v.Num()))
	case reduce.Xor:
		total.SetInt(new(big.Int).Xor(total.Num(), v.Num()))
	default:
		total.Add(total, v)
	}
}

// bruteForce combines one element of every rank with exact arithmetic.
func bruteForce(t reduce.Type, op reduce.Op, in []*big.Rat) *big.Rat {
	total := new(big.Rat).Set(in[0])
	for _, v := range in[1:] {
		accumulate(op, total, v)
	}

	ranks := big.NewInt(int64(len(in)))
	switch {
	case op == reduce.Avg && floating(t):
		return rounded(t, total.Quo(total, new(big.Rat).SetInt(ranks)))
	case op == reduce.Avg:
		return total.SetInt(new(big.Int).Quo(total.Num(), ranks)) // truncates
	case floating(t):
		return total // not rounded: the pattern promises an exact result
	}
	return wrapped(t, total.Num())
}

// wrapped wraps n around to the range of t.
func wrapped(t reduce.Type, n *big.Int) *big.Rat {
	bits := 8 * t.Size()
	modulus := new(big.Int).Lsh(big.NewInt(1), uint(bits))
	n = new(big.Int).Mod(n, modulus)
	if isSigned(t) && n.Bit(bits-1) == 1 {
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
	maxRanks := 8
	if testing.Short() {
		maxRanks = 2
	}
	forEachTypeAndOp(func(typ reduce.Type, op reduce.Op) {
		for ranks := 1; ranks <= maxRanks; ranks++ {
			checkReference(t, pattern{typ: typ, op: op, ranks: ranks, seed: uint64(ranks)})
		}
	})
}

// checkReference checks the first elements of the reference reduction of p. It treats a complex
// number as two values of the component type.
func checkReference(t *testing.T, p pattern) {
	const n = 97
	component := p.typ.Component()
	var inputs [][]*big.Rat
	for _, input := range inputsOf(p, n) {
		inputs = append(inputs, values(component, input))
	}
	ck := newChecker(p, n)
	require.NoError(t, ck.computeReduction(p.ranks))

	for i, got := range values(component, ck.want) {
		var operands []*big.Rat
		for _, input := range inputs {
			operands = append(operands, input[i])
		}

		want := bruteForce(component, p.op, operands)
		if isComplex := p.typ != component; isComplex && p.op == reduce.Prod {
			want = complexProduct(inputs, i/2)[i%2]
		}
		if got.Cmp(want) != 0 {
			t.Fatalf("%v %v of %d ranks, element %d: %v; want %v from %v", p.typ, p.op, p.ranks, i, got, want, operands)
		}
	}
}

// TestExactInAnyOrder checks that reducing 64 inputs forward, backward and pairwise gives identical
// bits.
func TestExactInAnyOrder(t *testing.T) {
	const n, ranks = 500, 64
	forEachTypeAndOp(func(typ reduce.Type, op reduce.Op) {
		reducer, err := op.Reducer(typ)
		require.NoError(t, err)
		inputs := inputsOf(pattern{typ: typ, op: op, ranks: ranks, seed: 5}, n)

		forward := make([]byte, n*typ.Size())
		reducer.Reduce(forward, 0, inputs...)

		backward := make([]byte, n*typ.Size())
		slices.Reverse(inputs)
		reducer.Reduce(backward, 0, inputs...)

		// A binary tree that leaves its result in the first input.
		for distance := 1; distance < ranks; distance *= 2 {
			for i := 0; i < ranks; i += 2 * distance {
				reducer.Reduce(inputs[i], 0, inputs[i], inputs[i+distance])
			}
		}
		pairwise := inputs[0]

		if !slices.Equal(forward, backward) || !slices.Equal(forward, pairwise) {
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
		inputs := inputsOf(pattern{typ: typ, op: op, ranks: ranks, seed: 3}, n)

		all := make([]byte, n*typ.Size())
		reducer.Reduce(all, ranks, inputs...)
		allButFirst := make([]byte, n*typ.Size())
		reducer.Reduce(allButFirst, ranks, inputs[1:]...)
		assert.NotEqual(t, all, allButFirst, "%v %v", typ, op)
	})
}

// TestPatternVaries checks that inputs differ between ranks and seeds.
func TestPatternVaries(t *testing.T) {
	forEachTypeAndOp(func(typ reduce.Type, op reduce.Op) {
		labels := map[string]string{} // by input
		for seed := range uint64(3) {
			for rank, input := range inputsOf(pattern{typ: typ, op: op, ranks: 5, seed: seed}, 64) {
				label := fmt.Sprintf("seed %d rank %d", seed, rank)
				if other, ok := labels[string(input)]; ok {
					t.Errorf("%v %v: %s and %s have the same input", typ, op, label, other)
				}
				labels[string(input)] = label
			}
		}
	})
}

func TestExactIntegers(t *testing.T) {
	significandBits := map[reduce.Type]int{reduce.BF16: 8, reduce.F16: 11, reduce.Float32: 24}
	for typ, bits := range significandBits {
		assert.Equal(t, 1<<bits, exactIntegers(typ), typ)
	}
}
