package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// BenchmarkAllReduce measures two ranks in one process on registered memory. The throughput refers
// to one rank's buffer.
func BenchmarkAllReduce(b *testing.B) {
	for name, driver := range drivers() {
		for _, n := range []int{1, 1 << 14, 1 << 18, 1 << 22} {
			b.Run(fmt.Sprintf("%s/%dB", name, 4*n), func(b *testing.B) {
				b.SetBytes(int64(4 * n))
				b.ReportAllocs()
				for rank, err := range runGroup(b, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
					x := make([]float32, n)
					reg, err := allreduce.RegisterSlice(g, x)
					if err != nil {
						return err
					}
					defer reg.Close()
					if err := g.Barrier(ctx); err != nil {
						return err
					}
					if g.Rank() == 0 {
						b.ResetTimer()
					}
					for range b.N {
						if err := allreduce.AllReduce(ctx, g, x, reduce.Max); err != nil {
							return err
						}
					}
					return nil
				}) {
					if err != nil {
						b.Fatalf("rank %d: %v", rank, err)
					}
				}
			})
		}
	}
}

// BenchmarkAlloc measures a small allocation while up to 400 others are live.
func BenchmarkAlloc(b *testing.B) {
	g, err := allreduce.Join(b.Context(), allreduce.Config{WorldSize: 1, Logger: discard})
	if err != nil {
		b.Fatal(err)
	}
	defer g.Close()
	var held [400]*allreduce.Buffer
	defer func() {
		for _, buf := range held {
			if buf != nil {
				buf.Close()
			}
		}
	}()
	for i := 0; b.Loop(); i++ {
		if old := held[i%len(held)]; old != nil {
			if err := old.Close(); err != nil {
				b.Fatal(err)
			}
		}
		if held[i%len(held)], err = g.Alloc(4000); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkSplit measures a Split, a one-element AllReduce and a Close on 4 ranks. The split-ns
// metric covers only the Split.
func BenchmarkSplit(b *testing.B) {
	for name, driver := range drivers() {
		b.Run(name, func(b *testing.B) {
			for rank, err := range runGroup(b, 4, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				var elapsed time.Duration
				defer func() {
					if g.Rank() == 0 {
						b.ReportMetric(float64(elapsed.Nanoseconds())/float64(b.N), "split-ns")
					}
				}()
				for range b.N {
					start := time.Now()
					sub, err := g.Split(ctx, 0, 0)
					elapsed += time.Since(start)
					if err != nil {
						return err
					}
					if err := errors.Join(allreduce.AllReduce(ctx, sub, []int64{1}, reduce.Sum), sub.Close()); err != nil {
						return err
					}
				}
				return nil
			}) {
				if err != nil {
					b.Fatalf("rank %d: %v", rank, err)
				}
			}
		})
	}
}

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
							Drivers: []transport.Driver{network}, Logger: discard})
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
