package allreduce_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// BenchmarkAllReduce measures two ranks in one process on registered memory. The throughput refers
// to one rank's buffer.
func BenchmarkAllReduce(b *testing.B) {
	for name, driver := range drivers() {
		for _, n := range []int{1, 1 << 14, 1 << 18, 1 << 22} {
			b.Run(fmt.Sprintf("%s/%dB", name, 4*n), func(b *testing.B) {
				b.SetBytes(int64(4 * n))
				b.ReportAllocs()
				requireNoErrors(b, runGroup(b, 2, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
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
				}))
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

	// Each iteration replaces the oldest buffer.
	for i := 0; b.Loop(); i++ {
		oldest := i % len(held)
		if held[oldest] != nil {
			if err := held[oldest].Close(); err != nil {
				b.Fatal(err)
			}
		}
		held[oldest], err = g.Alloc(4000)
		if err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkSplit measures a Split, a one-element AllReduce and a Close on 4 ranks. The split-ns
// metric covers only the Split.
func BenchmarkSplit(b *testing.B) {
	for name, driver := range drivers() {
		b.Run(name, func(b *testing.B) {
			requireNoErrors(b, runGroup(b, 4, using(driver()), func(ctx context.Context, g *allreduce.Group) error {
				var inSplit time.Duration
				for range b.N {
					start := time.Now()
					sub, err := g.Split(ctx, 0, 0)
					inSplit += time.Since(start)
					if err != nil {
						return err
					}

					if err := allreduce.AllReduce(ctx, sub, []int64{1}, reduce.Sum); err != nil {
						sub.Close()
						return err
					}
					if err := sub.Close(); err != nil {
						return err
					}
				}

				if g.Rank() == 0 {
					b.ReportMetric(float64(inSplit.Nanoseconds())/float64(b.N), "split-ns")
				}
				return nil
			}))
		})
	}
}

// BenchmarkOverhead measures an AllReduce of a few elements. With one rank, it includes everything except
// communication.
func BenchmarkOverhead(b *testing.B) {
	for _, mode := range []string{"repeated", "varying", "started", "prepared"} {
		for ranks := 1; ranks <= 2; ranks++ {
			b.Run(fmt.Sprintf("%s/P=%d", mode, ranks), func(b *testing.B) {
				b.ReportAllocs()
				requireNoErrors(b, runGroup(b, ranks, using(inprocDriver()), func(ctx context.Context, g *allreduce.Group) error {
					return measureOverhead(ctx, b, g, mode)
				}))
			})
		}
	}
}

func measureOverhead(ctx context.Context, b *testing.B, g *allreduce.Group, mode string) error {
	x := make([]float32, 8)
	p, err := g.Prepare(allreduce.AllReduceRequest(x, x, reduce.Sum))
	if err != nil {
		return err
	}
	defer p.Close()

	if g.Rank() == 0 {
		b.ResetTimer()
	}
	for i := 0; i < b.N && err == nil; i++ {
		switch mode {
		case "repeated":
			err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
		case "varying":
			err = allreduce.AllReduce(ctx, g, x[i%len(x):], reduce.Sum)
		case "started":
			var w *allreduce.Work
			if w, err = g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum)); err == nil {
				err = w.Wait(ctx)
			}
		case "prepared":
			err = p.Run(ctx)
		}
	}
	return err
}
