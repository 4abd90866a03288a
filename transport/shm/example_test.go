//go:build linux

package shm_test

import (
	"context"
	"fmt"
	"log"
	"sync"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
)

// Two ranks communicate through shared memory. They would normally be separate processes.
func Example() {
	ctx := context.Background()
	driver := shm.New(shm.Config{})
	store := rendezvous.NewMemory()
	defer store.Close()

	var ranks sync.WaitGroup
	for rank := range 2 {
		ranks.Go(func() {
			g, err := allreduce.Join(ctx, allreduce.Config{
				Rank:      rank,
				WorldSize: 2,
				Store:     store,
				Drivers:   []transport.Driver{driver},
			})
			if err != nil {
				log.Fatal(err)
			}

			x := []int{1, 2}
			if err := allreduce.AllReduce(ctx, g, x, reduce.Sum); err != nil {
				log.Fatal(err)
			}
			if rank == 0 {
				fmt.Println(x, "over", g.Info().Transport)
			}

			if err := g.Close(); err != nil {
				log.Fatal(err)
			}
		})
	}
	ranks.Wait()
	// Output: [2 4] over shm
}
