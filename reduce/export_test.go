package reduce

import "fmt"

// Reducers returns a Reducer for each implementation of op on t that this CPU supports, or nil if op
// does not support t. "tiled" is the loop that every operator has. A sum or average that has assembly
// for any number of inputs also has "simd0", "simd1" and so on, one per instruction set.
func Reducers(op Op, t Type) map[string]*Reducer {
	standard, err := op.Reducer(t)
	if err != nil {
		return nil
	}

	// The copies share no scratch memory, because standard has not allocated any.
	withSIMD := func(simd *simdSum) *Reducer {
		r := *standard
		r.simd = simd
		return &r
	}

	all := map[string]*Reducer{"tiled": withSIMD(nil)}
	if standard.simd == nil {
		return all
	}
	for i, sum := range vectorSums(t.Component(), standard.acc.Component()) {
		all[fmt.Sprint("simd", i)] = withSIMD(&simdSum{sum: sum})
	}
	return all
}

// Conversions returns all implementations of Convert for two types. The first is portable Go.
func Conversions(to, from Type) []func(dst, src []byte, factor float64) {
	var all []func(dst, src []byte, factor float64)
	for _, c := range conversions(to, from) {
		all = append(all, c)
	}
	return all
}

// Kernel returns the fastest kernel of op for t on this CPU. It returns an error if op or t is
// invalid or if op does not support t. It allocates only on error.
func (op Op) Kernel(t Type) (kernel, error) {
	variants, err := op.lookup(t)
	if err != nil {
		return nil, err
	}
	return fastest(variants).Kernel, nil
}

// Variants returns the implementations of op for t that this CPU supports, slowest first, for use
// in tests and benchmarks. It returns nil if op does not support t.
func Variants(op Op, t Type) []variant {
	variants, err := op.lookup(t)
	if err != nil {
		return nil
	}
	return append([]variant(nil), variants...)
}

// Finish exports finisherFor.
func (op Op) Finish(t Type) func(x []byte, ranks int) { return op.finisherFor(t) }
