package mem_test

import (
	"fmt"

	"github.com/ringo-ccl/ringo/mem"
)

func Example() {
	gradients := []float32{1, 2, 3, 4}
	m := mem.Of(gradients)
	half := m.Slice(8, 8)
	off, ok := mem.Contains(m, half)
	fmt.Println(m.Len(), m.Kind(), off, ok, mem.SliceOf[float32](half.Bytes()))
	// Output: 16 host 8 true [3 4]
}

func ExampleAlloc() {
	block, err := mem.Alloc(1000)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer block.Close()
	fmt.Println(len(block.Memory().Bytes()), block.Memory().Bytes()[999])
	// Output: 1000 0
}
