package reduce

import "fmt"

// Reducers returns the Folds for all that this processor can run, by the instructions' place among those that it has.
func Reducers(op Op, t Type) map[string]*Reducer {
	all := map[string]*Reducer{}
	for i := range 1 + len(vectorSums(t, op.Accumulator(t))) {
		f, err := op.Reducer(t)
		if err != nil {
			return nil
		}
		if f.simd != nil && i > 0 {
			f.simd.sum = vectorSums(t, f.acc)[i-1]
		} else {
			f.simd = nil
		}
		all[fmt.Sprint(i)] = f
	}
	return all
}

// Conversions returns all that does what Convert does for two types; the first is in plain Go.
func Conversions(to, from Type) (all []func(dst, src []byte, factor float64)) {
	for _, c := range conversions(to, from) {
		all = append(all, c)
	}
	return all
}
