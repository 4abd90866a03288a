package cuda_test

import (
	"context"
	"log"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/cuda"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Each rank copies a gradient to its GPU, where the group averages it in place.
func Example() {
	gpu, err := cuda.OpenLocal()
	if err != nil {
		log.Fatal(err)
	}
	defer gpu.Close()

	onHost := mem.Of([]float32{1, 2, 3})
	gradient, err := gpu.Alloc(onHost.Len())
	if err != nil {
		log.Fatal(err)
	}
	defer gpu.Free(gradient)

	// The copy must finish before the collective starts. Closing its stream waits for it.
	stream, err := gpu.NewStream()
	if err != nil {
		log.Fatal(err)
	}
	if err := stream.Copy(gradient, onHost); err != nil {
		log.Fatal(err)
	}
	if err := stream.Close(); err != nil {
		log.Fatal(err)
	}

	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{Device: gpu})
	if err != nil {
		log.Fatal(err)
	}

	err = g.Do(ctx, allreduce.Request{
		Collective: allreduce.CollectiveAllReduce,
		Type:       reduce.Float32,
		Op:         reduce.Avg,
		Src:        gradient,
		Dst:        gradient,
	})
	if err != nil {
		log.Fatal(err)
	}

	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
}
