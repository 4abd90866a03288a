// Command quickstart sums a vector across all ranks. It is the program in the README, which "make run" starts. To start
// it yourself:
//
//	make build && go build -o bin ./examples/quickstart
//	bin/ringo run -np 4 bin/quickstart
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

func main() {
	ctx := context.Background()

	// Join reads the rank and the world size from the launcher's environment.
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		log.Fatal(err)
	}

	x := []float32{1, float32(g.Rank())}
	if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("rank %d of %d: sum = %v\n", g.Rank(), g.Size(), x)

	// Close delivers this rank's last data, and reports calls that did not match.
	if err := g.Close(); err != nil {
		log.Fatal(err)
	}
}
