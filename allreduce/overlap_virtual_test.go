package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// hop is the latency of a network whose bandwidth is unlimited, so that virtual time counts its round trips.
const hop = 10 * time.Millisecond

// onSlowNetwork runs f in virtual time, with so many ranks on each host.
func onSlowNetwork(t *testing.T, hosts []int, algorithm string, f rankFunc) {
	synctest.Test(t, func(t *testing.T) {
		cfg := using(modeledNetwork(inproc.Config{Latency: hop}))
		cfg.Tuning.Algorithm = algorithm
		requireNoErrors(t, runOnHosts(t, hosts, cfg, f))
	})
}

// countHops calls f on all ranks at the same moment, and returns the whole hops that the slowest one takes.
func countHops(ctx context.Context, g *allreduce.Group, f func() error) (int64, error) {
	moment := []int64{time.Now().Add(20 * hop).UnixNano()}
	if err := allreduce.AllReduce(ctx, g, moment, reduce.Max); err != nil {
		return 0, err
	}

	start := <-time.After(time.Until(time.Unix(0, moment[0])))
	if err := f(); err != nil {
		return 0, err
	}
	hops := []int64{int64(time.Since(start) / hop)}
	err := allreduce.AllReduce(ctx, g, hops, reduce.Max)
	return hops[0], err
}

func startAndWaitForAll(ctx context.Context, g *allreduce.Group, requests []allreduce.Request) error {
	started, err := startAll(ctx, g, requests)
	return errors.Join(err, waitForAll(ctx, started))
}

// overlapped lists the collectives of TestStartedCallsShareRoundTrips. dst and src have the same length, of which
// block is each rank's share.
var overlapped = map[string]func(dst, src []float32, block int) allreduce.Request{
	"allreduce": func(dst, src []float32, _ int) allreduce.Request {
		return allreduce.AllReduceRequest(dst, src, reduce.Sum)
	},
	"widened": func(dst, src []float32, _ int) allreduce.Request {
		return allreduce.AllReduceRequest(dst, src, reduce.Avg.Wide())
	},
	"reduce": func(dst, src []float32, _ int) allreduce.Request {
		return allreduce.ReduceRequest(dst, src, reduce.Sum, 1)
	},
	"reducescatter": func(dst, src []float32, block int) allreduce.Request {
		return allreduce.ReduceScatterRequest(dst[:block], src, reduce.Sum)
	},
	"allgather": func(dst, src []float32, block int) allreduce.Request {
		return allreduce.AllGatherRequest(dst, src[:block])
	},
	"broadcast": func(dst, src []float32, _ int) allreduce.Request { return allreduce.BroadcastRequest(dst, src, 1) },
	"alltoall":  func(dst, src []float32, _ int) allreduce.Request { return allreduce.AllToAllRequest(dst, src) },
}

// TestStartedCallsShareRoundTrips checks that several started calls take as many round trips as one blocking call,
// and have its bits.
func TestStartedCallsShareRoundTrips(t *testing.T) {
	tests := []struct {
		hosts     []int
		algorithm string
	}{
		{[]int{1, 1, 1, 1}, ""},
		{[]int{2, 2, 2}, ""},
		{[]int{2, 1, 2}, ringWherePossible},
	}
	callsByBlock := map[int]int{1: 32, 256: 8, 4 << 10: 4}
	if !testing.Short() && !testenv.Race {
		callsByBlock[32<<10] = 2
	}

	for _, test := range tests {
		t.Run(fmt.Sprint(test.hosts), func(t *testing.T) {
			for block, calls := range callsByBlock {
				onSlowNetwork(t, test.hosts, test.algorithm, func(ctx context.Context, g *allreduce.Group) error {
					src := generate(block*g.Size(), rankRand(1, g.Rank()).Float32)
					for name := range sorted(overlapped) {
						if err := compareWithBlocking(ctx, g, name, src, calls); err != nil {
							return fmt.Errorf("%s of %d elements: %w", name, len(src), err)
						}
					}
					return nil
				})
			}
		})
	}
}

// compareWithBlocking runs overlapped[name] as one blocking call, and as so many started ones.
func compareWithBlocking(ctx context.Context, g *allreduce.Group, name string, src []float32, calls int) error {
	want := make([]float32, len(src))
	blocking := overlapped[name](want, src, len(src)/g.Size())
	if err := g.Do(ctx, blocking); err != nil { // connects
		return err
	}
	one, err := countHops(ctx, g, func() error { return g.Do(ctx, blocking) })
	if err != nil {
		return err
	}

	got := make([]float32, calls*len(src))
	var requests []allreduce.Request
	for dst := range slices.Chunk(got, len(src)) {
		requests = append(requests, overlapped[name](dst, src, len(src)/g.Size()))
	}
	all, err := countHops(ctx, g, func() error { return startAndWaitForAll(ctx, g, requests) })

	switch {
	case err != nil:
		return err
	case all > one:
		return fmt.Errorf("%d started calls take %d hops, want %d", calls, all, one)
	case !slices.Equal(got, slices.Repeat(want, calls)):
		return errors.New("the results of started and blocking calls differ")
	}
	return nil
}

// TestCallJoinsRunningOnes starts calls while the worker is waiting for the network, as a backward pass does.
func TestCallJoinsRunningOnes(t *testing.T) {
	onSlowNetwork(t, []int{1, 1}, "", func(ctx context.Context, g *allreduce.Group) error {
		hops, err := countHops(ctx, g, func() error {
			var started []*allreduce.Work
			for range 5 {
				x := []int32{1}
				w, err := g.Start(ctx, allreduce.AllReduceRequest(x, x, reduce.Sum))
				if err != nil {
					return err
				}
				started = append(started, w)
				<-time.After(hop / 10)
			}
			return waitForAll(ctx, started)
		})
		assert.EqualValues(t, 1, hops)
		return err
	})
}
