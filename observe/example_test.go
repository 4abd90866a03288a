package observe_test

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// This example lists the operations of a rank.
func ExampleTrace() {
	var trace observe.Trace

	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{WorldSize: 1, Observer: &trace})
	if err != nil {
		panic(err)
	}

	if err := allreduce.AllReduce(ctx, g, make([]float32, 256), reduce.Sum); err != nil {
		panic(err)
	}

	for _, record := range trace.Records() {
		for _, operation := range record.Operations {
			fmt.Printf("rank %d: %s of %d bytes\n", record.Group.Rank, operation.Name, operation.Bytes)
		}
	}

	if err := g.Close(); err != nil {
		panic(err)
	}
	// Output: rank 0: allreduce of 1024 bytes
}
