package linerate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
)

// A plan tells the ranks what to measure.
type plan struct {
	Operations []string // keys of newRequests
	Bytes      int      // of the larger buffer
}

// A result describes one call of an operation.
type result struct {
	Operation string
	Algorithm string
	BytesSent int64 // by the busiest host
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
		r, err := measure(ctx, g, requests[name])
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

// measure returns the fewest bytes of two calls, because retransmissions add to them.
func measure(ctx context.Context, g *allreduce.Group, request allreduce.Request) (result, error) {
	choice, err := g.Explain(request)
	if err != nil {
		return result{}, err
	}

	sent := make([]int64, 2)
	for i := range sent {
		sent[i], err = measureCall(ctx, g, request)
		if err != nil {
			return result{}, err
		}
	}

	if err := allreduce.AllReduce(ctx, g, sent, reduce.Max); err != nil {
		return result{}, err
	}
	return result{Algorithm: choice.Algorithm, BytesSent: slices.Min(sent)}, nil
}

// measureCall returns the bytes that this rank's host sent in one call. The barriers keep the traffic of all
// ranks on the host between the two readings of the counter.
func measureCall(ctx context.Context, g *allreduce.Group, request allreduce.Request) (int64, error) {
	before, err := testhosts.BytesSent()
	if err != nil {
		return 0, err
	}
	if err := g.Barrier(ctx); err != nil {
		return 0, err
	}

	if err := g.Do(ctx, request); err != nil {
		return 0, err
	}

	if err := g.Barrier(ctx); err != nil {
		return 0, err
	}
	after, err := testhosts.BytesSent()
	return int64(after - before), err
}
