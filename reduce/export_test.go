package reduce

import "fmt"

// Reducers returns a Reducer for each implementation that this CPU supports. Key "0" is the tiled
// loop; the others are the assembly sums.
func Reducers(op Op, t Type) map[string]*Reducer {
	all := map[string]*Reducer{}
	sums := vectorSums(t.Component(), op.Accumulator(t).Component())
	for i := range 1 + len(sums) {
		r, err := op.Reducer(t)
		if err != nil {
			return nil
		}

		if r.simd != nil && i > 0 {
			r.simd.sum = sums[i-1]
		} else {
			r.simd = nil
		}
		all[fmt.Sprint(i)] = r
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
