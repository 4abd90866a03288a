package adapter_test

import (
	"context"
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/adapter"
)

// An adapter that has loaded a checkpoint in its runtime's own format tells the job at which step to continue.
func ExampleOf() {
	ctx := context.Background()
	job, err := ddp.Join(ctx, ddp.Config{})
	if err != nil {
		log.Fatal(err)
	}

	weights, step := []float32{1, 2, 3}, 500 // from the checkpoint
	if err := adapter.Of(job).SetStep(step); err != nil {
		log.Fatal(err)
	}
	if err := job.Next(ctx, ddp.Tensors{ddp.NewTensor("weights", weights)}); err != nil {
		log.Fatal(err)
	}
	fmt.Println("continuing at step", job.Step())

	if err := job.Close(); err != nil {
		log.Fatal(err)
	}
	// Output: continuing at step 500
}
