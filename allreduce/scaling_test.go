package allreduce_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
	"github.com/ringo-ccl/ringo/reduce"
)

// BenchmarkPrepareMany prepares and closes n requests. The time per request should hardly grow with n.
func BenchmarkPrepareMany(b *testing.B) {
	const length, peer = 16, 1
	kinds := []struct {
		name    string
		request func(memory []float32, i int) allreduce.Request
	}{
		{"collectives", func(memory []float32, i int) allreduce.Request {
			x := memory[i*length:][:length]
			return allreduce.AllReduceRequest(x, x, reduce.Sum)
		}},
		{"messages", func(memory []float32, i int) allreduce.Request {
			return allreduce.SendRequest(memory[i*length:][:length], peer)
		}},
		{"overlapping", func(memory []float32, i int) allreduce.Request {
			return allreduce.SendRequest(memory[i:][:len(memory)/2], peer)
		}},
	}

	for _, kind := range kinds {
		for _, n := range []int{1000, 10_000, 100_000} {
			b.Run(fmt.Sprintf("%s/%d", kind.name, n), func(b *testing.B) {
				allreducetest.Run(b, 2, func(_ context.Context, g *allreduce.Group) error {
					if g.Rank() != 0 {
						return nil
					}
					memory := make([]float32, n*length)
					return prepareRepeatedly(b, g, n, func(i int) allreduce.Request { return kind.request(memory, i) })
				}, allreducetest.Timeout(time.Hour))
			})
		}
	}
}

func prepareRepeatedly(b *testing.B, g *allreduce.Group, n int, request func(i int) allreduce.Request) (err error) {
	prepared := make([]*allreduce.Persistent, n)
	for b.Loop() {
		for i := range prepared {
			if prepared[i], err = g.Prepare(request(i)); err != nil {
				return err
			}
		}
		for _, p := range prepared {
			if err := p.Close(); err != nil {
				return err
			}
		}
	}
	b.ReportMetric(float64(b.Elapsed())/float64(b.N*n), "ns/request")
	return nil
}
