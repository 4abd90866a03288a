package allreduce_test

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// BenchmarkOverhead measures a one-element AllReduce. With one rank, it includes everything except
// communication.
func BenchmarkOverhead(b *testing.B) {
	type group = allreduce.Group
	for _, c := range []struct {
		name string
		run  func(ctx context.Context, g *group, x []float32, p *allreduce.Persistent) error
	}{
		{"blocking", func(ctx context.Context, g *group, x []float32, p *allreduce.Persistent) error {
			return allreduce.AllReduce(ctx, g, x, reduce.Sum)
		}},
		{"prepared", func(ctx context.Context, g *group, x []float32, p *allreduce.Persistent) error { return p.Run(ctx) }},
	} {
		for ranks := 1; ranks <= 2; ranks++ {
			b.Run(fmt.Sprintf("%s/P=%d", c.name, ranks), func(b *testing.B) {
				b.ReportAllocs()
				var wg sync.WaitGroup
				store, network := rendezvous.NewMemory(), inproc.NewNetwork(inproc.Config{})
				for rank := range ranks {
					wg.Go(func() {
						g, err := allreduce.Join(b.Context(), allreduce.Config{Rank: rank, WorldSize: ranks, Store: store.Client(),
							Drivers: []transport.Driver{network}, Logger: slog.New(slog.DiscardHandler)})
						if err != nil {
							b.Error(err)
							return
						}
						defer g.Close()
						x, err := allreduce.Alloc[float32](g, 1)
						if err != nil {
							b.Error(err)
							return
						}
						defer allreduce.Free(g, x)
						p, err := g.Prepare(allreduce.AllReduceRequest(x, x, reduce.Sum))
						if err != nil {
							b.Error(err)
							return
						}
						defer p.Close()
						if rank == 0 {
							b.ResetTimer()
						}
						for range b.N {
							if err := c.run(b.Context(), g, x, p); err != nil {
								b.Error(err)
								return
							}
						}
					})
				}
				wg.Wait()
			})
		}
	}
}
