package inproc_test

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// Two goroutines form a group on a network with a latency of 50 µs and a rate of 10 Gbit/s.
func Example() {
	ctx := context.Background()
	driver := inproc.NewNetwork(inproc.Config{Latency: 50 * time.Microsecond, Bandwidth: 10e9 / 8})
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
	// Output: [2 4] over inproc
}
