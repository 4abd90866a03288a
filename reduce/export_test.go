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
