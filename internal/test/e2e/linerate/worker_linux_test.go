package linerate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/report/quantile"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
)

// A plan tells the ranks what to measure.
type plan struct {
	Operations []string // keys of newRequests
	Bytes      int      // of the larger buffer
	Calls      int      // of each operation, in addition to one for warming up
}

// A result describes one call of an operation.
type result struct {
	Operation string
	Algorithm string
	Seconds   float64 // on the slowest rank
	BytesSent int64   // by the busiest host
}

// measureOperations is the workload. It uses the default configuration and ordinary slices.
func measureOperations(ctx context.Context, w *harness.Worker, p plan) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	g, err := w.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	defer g.Close()
	if info := g.Info(); info.RoundTrip <= 0 || info.LinkRate != 0 {
		return fmt.Errorf("got a round trip of %v and %g Gbit/s, want a time and no rate for a veth", info.RoundTrip, info.LinkRate)
	}

	requests := newRequests(p.Bytes, g.Size())
	for _, name := range p.Operations {
		r, err := measure(ctx, g, requests[name], p.Calls)
		if err != nil {
			return err
		}
		r.Operation = name
		if err := w.Report(r); err != nil {
			return err
		}
	}
	return g.Barrier(ctx)
}

func newRequests(bytes, ranks int) map[string]allreduce.Request {
	floats := make([]float32, bytes/4)
	block := make([]float32, len(floats)/ranks)
	halves := make([]reduce.BFloat16, bytes/2)
	return map[string]allreduce.Request{
		"allreduce":      allreduce.AllReduceRequest(floats, floats, reduce.Sum),
		"allreduce-bf16": allreduce.AllReduceRequest(halves, halves, reduce.Sum),
		"reducescatter":  allreduce.ReduceScatterRequest(block, floats, reduce.Sum),
		"allgather":      allreduce.AllGatherRequest(floats, block),
		"broadcast":      allreduce.BroadcastRequest(floats, floats, 1),
	}
}

// measure returns the median time of the calls, and the fewest bytes because retransmissions add to them.
func measure(ctx context.Context, g *allreduce.Group, request allreduce.Request, calls int) (result, error) {
	choice, err := g.Explain(request)
	if err != nil {
		return result{}, err
	}

	const warmUps = 1
	seconds := make([]float64, warmUps+calls)
	sent := make([]int64, warmUps+calls)
	for i := range seconds {
		seconds[i], sent[i], err = measureCall(ctx, g, request)
		if err != nil {
			return result{}, err
		}
	}

	if err := allreduce.AllReduce(ctx, g, seconds, reduce.Max); err != nil {
		return result{}, err
	}
	if err := allreduce.AllReduce(ctx, g, sent, reduce.Max); err != nil {
		return result{}, err
	}
	return result{
		Algorithm: choice.Algorithm,
		Seconds:   quantile.Of(seconds[warmUps:], 0.5),
		BytesSent: slices.Min(sent),
	}, nil
}

// measureCall returns the time of one call on this rank and the bytes that its host sent. The barriers
// keep the traffic of all ranks on the host between the two readings of the counter.
func measureCall(ctx context.Context, g *allreduce.Group, request allreduce.Request) (seconds float64, sent int64, err error) {
	before, err := testhosts.BytesSent()
	if err != nil {
		return 0, 0, err
	}
	if err := g.Barrier(ctx); err != nil {
		return 0, 0, err
	}

	start := time.Now()
	if err := g.Do(ctx, request); err != nil {
		return 0, 0, err
	}
	seconds = time.Since(start).Seconds()

	if err := g.Barrier(ctx); err != nil {
		return 0, 0, err
	}
	after, err := testhosts.BytesSent()
	return seconds, int64(after - before), err
}
