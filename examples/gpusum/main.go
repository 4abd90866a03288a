// Command gpusum sums a vector in GPU memory across all ranks. The ranks share a GPU if there are too few:
//
//	make build && go build -o bin ./examples/gpusum
//	bin/ringo run -np 4 bin/gpusum
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/reduce"
)

func main() {
	ctx := context.Background()
	device, err := cuda.OpenLocal()
	check(err)
	g, err := allreduce.Join(ctx, allreduce.Config{Device: device})
	check(err)

	values := []float32{1, float32(g.Rank())}
	x, err := gpu.From(device, values)
	check(err)
	check(gpu.AllReduce(ctx, g, x, x, reduce.Sum))
	check(x.Download(values))
	fmt.Printf("rank %d of %d: sum = %v\n", g.Rank(), g.Size(), values)

	check(g.Close())
	check(x.Free())
	check(device.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
