package allreduce_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// networkAlgorithms lists the algorithms that run between hosts, by the names of the operations of
// TestDifferential.
var networkAlgorithms = []struct {
	collective string
	operations []string
	algorithms []string
}{
	{"allreduce", []string{"AllReduce", "AllReduceTo"}, []string{
		"ring", "chain", "flat", "pairwise", "recursive-doubling", "halving-doubling", "double-tree", "hierarchical",
	}},
	{"reducescatter", []string{"ReduceScatter", "ReduceScatterV"}, []string{"ring", "chain", "flat", "hierarchical"}},
	{"allgather", []string{"AllGather", "AllGatherV"}, []string{"ring", "flat", "hierarchical"}},
	{"broadcast", []string{"Broadcast", "BroadcastTo"}, []string{"flat", "binomial", "scatter-allgather", "double-tree", "hierarchical"}},
	{"reduce", []string{"Reduce"}, []string{"ring", "chain", "flat", "pairwise", "binomial", "hierarchical"}},
	{"gather", []string{"Gather", "GatherV"}, []string{"flat", "binomial"}},
	{"scatter", []string{"Scatter", "ScatterV"}, []string{"flat", "binomial"}},
	{"alltoall", []string{"AllToAll", "AllToAllV"}, []string{"pairwise"}},
	{"scan", []string{"Scan"}, []string{"flat", "chain"}},
}

// selectionOf returns a value for Tuning.Algorithm with the nth algorithm of each collective, cyclically.
func selectionOf(n int) string {
	var selection string
	for _, c := range networkAlgorithms {
		selection += "," + c.collective + ":" + c.algorithms[n%len(c.algorithms)]
	}
	return selection[1:]
}

// selections is the number of values of selectionOf that cover all algorithms.
const selections = 8

// A sendObserver is called with the destination of each message that a collective gives to the transport.
type sendObserver func(peer int)

func (sendObserver) WantsSpans() bool { return true }

func (f sendObserver) Observe(_ context.Context, e observe.Event) {
	if e.Kind == observe.SpanEnded && e.Span.Stage == observe.Sending {
		f(e.Span.Peer)
	}
}

// TestLocalPeersBypassTransport checks that no algorithm connects two ranks of one host.
func TestLocalPeersBypassTransport(t *testing.T) {
	testenv.Long(t)
	// With a count of 10, flat runs as steps: direct messages on 5 ranks, and Bruck on 4.
	t.Run("pipelined", func(t *testing.T) { checkBypass(t, []int{0, 0, 0, 1, 1}, 10_000) })
	t.Run("mesh", func(t *testing.T) { checkBypass(t, []int{0, 0, 0, 1, 1}, 10) })
	t.Run("bruck", func(t *testing.T) { checkBypass(t, []int{0, 1, 0, 0}, 10) })
}

func checkBypass(t *testing.T, hostOf []int, count int) {
	for n := range selections {
		var remote atomic.Int64
		configs := hostConfigs(hostOf, withAlgorithm(allreduce.Config{}, selectionOf(n)))
		for rank := range configs {
			configs[rank].Observer = sendObserver(func(peer int) {
				assert.NotEqual(t, hostOf[rank], hostOf[peer], "%s: rank %d sends to rank %d", selectionOf(n), rank, peer)
				remote.Add(1)
			})
		}

		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			for _, name := range collectiveNames {
				if err := callCollective[float32](ctx, g, name, callArgs{count: count, root: 1, op: reduce.Sum}); err != nil {
					return err
				}
			}
			return nil
		}))
		assert.Positive(t, remote.Load(), "the observer has seen no messages")
	}
}

// TestLocalRoutesDifferential is TestDifferential for every algorithm on hosts with several ranks.
func TestLocalRoutesDifferential(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	for _, n := range testenv.Sample(rnd, 1, []int{0, 1, 2, 3, 4, 5, 6, 7}) {
		rnd := rand.New(rand.NewPCG(rnd.Uint64(), 0))
		configs, description := randomRoutes(rnd, using(modeledNetwork(inproc.Config{})), n)

		t.Run(fmt.Sprint(n), func(t *testing.T) {
			t.Log(description)
			gen := &generator{Rand: rnd, ranks: len(configs)}
			types := []stepFactory{
				integerSteps[int8](gen),
				floatSteps[float32](gen),
				halfSteps(gen, reduce.NewBFloat16, reduce.BFloat16.Float32),
			}

			var steps []step
			for _, c := range networkAlgorithms {
				for _, name := range c.operations {
					steps = append(steps, pick(rnd, types...)(name))
				}
			}
			requireNoErrors(t, runRanks(t, configs, gen.inRandomOrder(steps)))
		})
	}
}

// randomRoutes is like randomHierarchy for the algorithms of selectionOf(n).
func randomRoutes(rnd *rand.Rand, c allreduce.Config, n int) ([]allreduce.Config, string) {
	hostOf := randomHosts(rnd)
	if oneIn(rnd, 2) {
		shuffle(rnd, hostOf)
	}

	c.PeerTimeout = time.Minute
	c.Tuning.Algorithm = selectionOf(n)
	c.Tuning.SubChunk = pick(rnd, 4096, 20_000)
	c.Tuning.Depth = pick(rnd, 1, 2, 4)

	configs := hostConfigs(hostOf, c)
	for rank, host := range hostOf {
		configs[rank].Drivers[0] = hostDriver{shmDriver(), host}
	}
	return configs, fmt.Sprintf("hosts %v, %s, sub-chunk %d, depth %d", hostOf, c.Tuning.Algorithm, c.Tuning.SubChunk, c.Tuning.Depth)
}

// TestStepsOnHosts runs small collectives back to back on hosts of different sizes, so that ranks publish
// their next inputs while their local peers still read the previous ones.
func TestStepsOnHosts(t *testing.T) {
	testenv.Long(t)
	for _, c := range []struct {
		hosts   []int
		largest int // a count of float32 at or near the limit
	}{
		{[]int{2, 1, 2}, 4096},
		{[]int{3, 1}, 4096}, // from here on with a Bruck allgather
		{[]int{1, 4, 3}, 3840},
		{[]int{1, 29, 3}, 4096}, // the first rank sends most of the inputs, in more buffers than it may have at once
	} {
		t.Run(fmt.Sprint(c.hosts), func(t *testing.T) {
			hostOf := fillHosts(c.hosts)
			shuffle(testenv.Rand(t), hostOf)
			configs := hostConfigs(hostOf, withAlgorithm(allreduce.Config{}, "allreduce:flat"))

			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				// 26 elements are the most that fit in a queue entry.
				for step, count := range slices.Repeat([]int{1, c.largest, 0, 26, 27, 1000, 1000}, 3) {
					x := make([]float32, count)
					want := make([]float32, count)
					for i := range x {
						x[i] = float32(g.Rank() * (step + i))
						want[i] = float32(g.Size() * (g.Size() - 1) / 2 * (step + i))
					}

					request := allreduce.AllReduceRequest(x, x, reduce.Sum)
					choice, err := g.Explain(request)
					if err != nil {
						return err
					}
					assert.Equal(t, "steps", choice.Protocol, "count %d", count)

					if err := g.Do(ctx, request); err != nil {
						return err
					}
					assert.True(t, slices.Equal(want, x), "rank %d: wrong sum in step %d", g.Rank(), step)
				}
				return nil
			}))
		})
	}
}

// TestBuffersArePinnedEarly checks that the largest messages of a Bruck allgather, which hosts of
// different sizes exchange, need no new registration. The application may have exhausted the limit by then.
func TestBuffersArePinnedEarly(t *testing.T) {
	driver := withPinning(tcpDriver())
	c := withAlgorithm(using(driver), "allreduce:flat")

	requireNoErrors(t, runOnHosts(t, []int{3, 1}, c, func(ctx context.Context, g *allreduce.Group) error {
		// After the second barrier, all ranks have completed their first collective.
		if err := errors.Join(g.Barrier(ctx), g.Barrier(ctx)); err != nil {
			return err
		}

		driver.full.Store(true)
		return allreduce.AllReduce(ctx, g, make([]float32, 4096), reduce.Sum)
	}))
}

// TestRootAheadOfLocalReceiver lets the root of a Broadcast fill its queue or its ring while a local
// rank receives nothing. Its sends also have remote receivers.
func TestRootAheadOfLocalReceiver(t *testing.T) {
	const calls = 100
	for _, count := range []int{1, 4096} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			var root atomic.Pointer[allreduce.Group]
			c := withAlgorithm(allreduce.Config{}, "broadcast:flat")

			requireNoErrors(t, runOnHosts(t, []int{2, 2}, c, func(ctx context.Context, g *allreduce.Group) error {
				const rootRank, lateRank = 2, 3
				if g.Rank() == rootRank {
					root.Store(g)
				}
				if g.Rank() == lateRank {
					awaitWaitingFor(ctx, &root, lateRank)
				}

				x := make([]int32, count)
				for i := range int32(calls) {
					if g.Rank() == rootRank {
						x[count-1] = i
					}
					if err := allreduce.Broadcast(ctx, g, x, rootRank); err != nil {
						return err
					}
					assert.Equal(t, i, x[count-1])
				}
				return nil
			}))
		})
	}
}

// awaitWaitingFor returns when there is a group and it waits for peer, or when ctx is done.
func awaitWaitingFor(ctx context.Context, group *atomic.Pointer[allreduce.Group], peer int) {
	for ; ctx.Err() == nil; runtime.Gosched() {
		if g := group.Load(); g != nil {
			if wait := g.FlightRecord().Wait; wait != nil && wait.Peer == peer {
				return
			}
		}
	}
}

// TestEmptyPrescaledBlocks passes once through the ring with empty fragments between full ones.
func TestEmptyPrescaledBlocks(t *testing.T) {
	testenv.Long(t)
	requireNoErrors(t, runGroup(t, 2, using(shmDriver()), func(ctx context.Context, g *allreduce.Group) error {
		for i := range 300 {
			counts := []int{1024 * (i % 2), 1024 * (1 - i%2)}
			src := slices.Repeat([]float32{1}, 1024)
			dst := make([]float32, counts[g.Rank()])
			if err := allreduce.ReduceScatterV(ctx, g, dst, src, counts, reduce.Sum.Prescale(3)); err != nil {
				return err
			}
			assert.Equal(t, -1, indexOfOther(dst, 6))
		}
		return nil
	}))
}
