package allreduce_test

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// onRanks replaces the launcher in the examples. It runs f on n ranks, each a goroutine, and prints
// their results in rank order.
func onRanks(n int, f func(ctx context.Context, g *allreduce.Group) (any, error)) {
	ctx := context.Background()
	store := rendezvous.NewMemory()
	defer store.Close()
	results := make([]any, n)

	var ranks, joined sync.WaitGroup
	joined.Add(n)
	for rank := range n {
		ranks.Go(func() {
			g, err := allreduce.Join(ctx, allreduce.Config{Rank: rank, WorldSize: n, Store: store})
			if err != nil {
				log.Fatal(err)
			}

			// An example that aborts the group must not fail another rank's Join.
			joined.Done()
			joined.Wait()

			result, err := f(ctx, g)
			if err := cmp.Or(err, g.Close()); err != nil {
				result = err
			}
			results[rank] = result
		})
	}
	ranks.Wait()

	for rank, result := range results {
		fmt.Printf("rank %d: %v\n", rank, result)
	}
}
