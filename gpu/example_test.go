package gpu_test

import (
	"context"
	"log"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/gpu"
	"github.com/ringo-ccl/ringo/reduce"
)

// The ranks begin to average one half of their gradients, while their GPUs compute the other half. The directory
// examples/gpusum has a simpler program.
func ExampleAllReduceRequest() {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}

	ctx := context.Background()
	device, err := cuda.OpenLocal()
	check(err)
	g, err := allreduce.Join(ctx, allreduce.Config{Device: device})
	check(err)
	gradients, err := gpu.Alloc[float32](device, 2000)
	check(err)

	var works []*allreduce.Work
	for _, half := range []gpu.Array[float32]{gradients.Slice(0, 1000), gradients.Slice(1000, 2000)} {
		// A real program launches a kernel here. Start returns at once, and the operation waits for that kernel.
		check(half.Upload(make([]float32, half.Len())))

		work, err := g.Start(ctx, gpu.AllReduceRequest(half, half, reduce.Avg))
		check(err)
		works = append(works, work)
	}
	for _, work := range works {
		check(work.Wait(ctx))
	}

	check(g.Close())
	check(gradients.Free())
	check(device.Close())
}
