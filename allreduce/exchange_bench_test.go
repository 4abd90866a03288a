package allreduce_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
)

// BenchmarkExchange compares Exchange with two ways to write it by hand. The size is that of each part, and the parts
// are either consecutive slices of one array, or separate allocations. All three sides run in each iteration:
//
//	exchange  Exchange
//	fresh     AllToAll of the counts and AllToAllV into a new slice, after packing separate parts into a reused one
//	reused    the same on input that is already packed, and without any allocation
//
// The metrics are the mean time of each side on the slowest rank, and the time of Exchange divided by that of the others.
func BenchmarkExchange(b *testing.B) {
	for _, driver := range []string{"shm", "tcp"} {
		for _, ranks := range []int{2, 4} {
			for _, size := range []int{64, 256 << 10, 1 << 20, 16 << 20} {
				for _, layout := range []string{"adjacent", "separate"} {
					b.Run(fmt.Sprintf("%s/P=%d/%dB/%s", driver, ranks, size, layout), func(b *testing.B) {
						benchmarkExchange(b, driver, ranks, size, layout == "separate")
					})
				}
			}
		}
	}
}

func benchmarkExchange(b *testing.B, driver string, ranks, size int, isSeparate bool) {
	// A side makes several calls in a row, so that it pays for most of the garbage collections that it causes.
	calls := min(max(4, (32<<20)/size), 500)
	elapsed := [3][]time.Duration{} // by side and rank
	for side := range elapsed {
		elapsed[side] = make([]time.Duration, ranks)
	}

	requireNoErrors(b, runGroup(b, ranks, using(driverNamed(driver)), func(ctx context.Context, g *allreduce.Group) error {
		e := newExchanger(g, size/4, isSeparate)
		sides := []func(context.Context) error{e.exchange, e.fresh, e.reused}
		order := rand.New(rand.NewPCG(1, 2)) // the same on all ranks

		for i := -1; i < b.N; i++ { // the first iteration warms up
			for _, side := range order.Perm(len(sides)) {
				d, err := timeCalls(ctx, g, calls, sides[side])
				if err != nil {
					return err
				}
				if i >= 0 {
					elapsed[side][g.Rank()] += d
				}
			}
		}
		return nil
	}))

	mean := func(side int) float64 { return float64(slices.Max(elapsed[side])) / float64(b.N*calls) }
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(mean(0), "exchange-ns")
	b.ReportMetric(mean(1), "fresh-ns")
	b.ReportMetric(mean(2), "reused-ns")
	b.ReportMetric(mean(0)/mean(1), "exchange/fresh")
	b.ReportMetric(mean(0)/mean(2), "exchange/reused")
}

// timeCalls returns the time for n calls, which all ranks begin together.
func timeCalls(ctx context.Context, g *allreduce.Group, n int, call func(context.Context) error) (time.Duration, error) {
	if err := g.Barrier(ctx); err != nil {
		return 0, err
	}

	start := time.Now()
	for range n {
		if err := call(ctx); err != nil {
			return 0, err
		}
	}
	return time.Since(start), nil
}

// An exchanger holds one rank's buffers for BenchmarkExchange.
type exchanger struct {
	g          *allreduce.Group
	parts      [][]float32
	isSeparate bool
	results    [][]float32

	packed, dst            []float32
	sendCounts, recvCounts []int
}

func newExchanger(g *allreduce.Group, count int, isSeparate bool) *exchanger {
	e := &exchanger{g: g, isSeparate: isSeparate}
	e.packed = slices.Repeat([]float32{1}, g.Size()*count)
	e.dst = make([]float32, len(e.packed))
	e.sendCounts = slices.Repeat([]int{count}, g.Size())
	e.recvCounts = make([]int, g.Size())

	for rank := range g.Size() {
		part := e.packed[rank*count : (rank+1)*count]
		if isSeparate {
			part = slices.Clone(part)
		}
		e.parts = append(e.parts, part)
	}
	return e
}

func (e *exchanger) exchange(ctx context.Context) (err error) {
	e.results, err = allreduce.Exchange(ctx, e.g, e.parts)
	return err
}

func (e *exchanger) fresh(ctx context.Context) error {
	sendCounts := make([]int, len(e.parts))
	for rank, part := range e.parts {
		sendCounts[rank] = len(part)
	}
	recvCounts := make([]int, len(e.parts))
	if err := allreduce.AllToAll(ctx, e.g, recvCounts, sendCounts); err != nil {
		return err
	}

	if e.isSeparate {
		e.packed = e.packed[:0]
		for _, part := range e.parts {
			e.packed = append(e.packed, part...)
		}
	}
	dst := make([]float32, total(recvCounts))
	if err := allreduce.AllToAllV(ctx, e.g, dst, e.packed, sendCounts, recvCounts); err != nil {
		return err
	}

	e.results = make([][]float32, len(e.parts))
	for rank, count := range recvCounts {
		e.results[rank] = dst[:count]
		dst = dst[count:]
	}
	return nil
}

func (e *exchanger) reused(ctx context.Context) error {
	if err := allreduce.AllToAll(ctx, e.g, e.recvCounts, e.sendCounts); err != nil {
		return err
	}
	return allreduce.AllToAllV(ctx, e.g, e.dst, e.packed, e.sendCounts, e.recvCounts)
}
