package reduce_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

func Example() {
	average, err := reduce.Avg.Reducer(reduce.Float32)
	if err != nil {
		panic(err)
	}

	// Average the values of two ranks in place.
	received := []float32{1, 2, 3}
	own := []float32{3, 2, 2}
	average.Reduce(mem.Of(own).Bytes(), 2, mem.Of(received).Bytes(), mem.Of(own).Bytes())
	fmt.Println(own)
	// Output: [2 2 2.5]
}

func ExampleFunc() {
	// Select the value with the largest magnitude. Ties go to the lower rank.
	absMax := reduce.Func("absmax", false, func(in, inout []int32) {
		for i := range inout {
			if in[i]*in[i] >= inout[i]*inout[i] {
				inout[i] = in[i]
			}
		}
	})
	r, err := absMax.Reducer(reduce.Int32)
	if err != nil {
		panic(err)
	}

	earlier := []int32{-7, 2, 5}
	later := []int32{7, 3, -4}
	r.Reduce(mem.Of(later).Bytes(), 2, mem.Of(earlier).Bytes(), mem.Of(later).Bytes())
	fmt.Println(later)
	// Output: [-7 3 5]
}

// This operator finds the maximum and the rank that holds it, like MPI_MAXLOC.
func ExampleFunc_maxLoc() {
	type valueRank struct {
		Value float64
		Rank  int
	}
	maxLoc := reduce.Func("maxloc", true, func(in, inout []valueRank) {
		for i, a := range in {
			b := inout[i]
			winsTie := a.Value == b.Value && a.Rank < b.Rank
			if a.Value > b.Value || winsTie {
				inout[i] = a
			}
		}
	})

	// A program would pass maxLoc to a collective. This example applies it locally.
	r, err := maxLoc.Reducer(reduce.TypeOf[valueRank]())
	if err != nil {
		panic(err)
	}

	rank0 := []valueRank{{1.5, 0}, {7, 0}}
	rank1 := []valueRank{{2.5, 1}, {7, 1}}
	result := make([]valueRank, 2)
	r.Reduce(mem.Of(result).Bytes(), 2, mem.Of(rank0).Bytes(), mem.Of(rank1).Bytes())
	fmt.Printf("%+v\n", result)
	// Output: [{Value:2.5 Rank:1} {Value:7 Rank:0}]
}
