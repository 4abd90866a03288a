package allreduce_test

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestEachRankSendsItsShard checks that only the traffic between hosts reaches the transport, divided
// evenly among the local ranks, and that results travel as half types.
func TestEachRankSendsItsShard(t *testing.T) {
	const hosts, local, block = 2, 3, 1000
	const partialSize, resultSize = 4, 2 // bytes of a partial sum and of a bfloat16
	const root = 1

	var collector observe.StatsCollector
	cfg := allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "hierarchical"}, Observer: &collector}
	requireNoErrors(t, runOnHosts(t, []int{local, local}, cfg, func(ctx context.Context, g *allreduce.Group) error {
		broadcastBytes := 0
		if g.Rank() < local { // only the root's host sends
			broadcastBytes = block * resultSize
		}

		// The counts are such that each message to the other host is one block.
		for _, c := range []struct {
			name             string
			count, wantBytes int
		}{
			{"AllReduce", hosts * local * block, block * (partialSize + resultSize)},
			{"ReduceScatter", block, block * partialSize},
			{"AllGather", block, block * resultSize},
			{"Broadcast", local * block, broadcastBytes},
		} {
			collector.Take(g.Name(), g.Rank()) // resets the counters
			args := callArgs{count: c.count, root: root, op: reduce.Sum}
			if err := callCollective[reduce.BFloat16](ctx, g, c.name, args); err != nil {
				return err
			}
			assert.EqualValues(t, c.wantBytes, sentBytes(&collector, g), "%s on rank %d", c.name, g.Rank())
		}
		return nil
	}))
}

// randomHierarchy returns the configurations of ranks on random hosts that use a hierarchical algorithm
// with many windows, and a description.
func randomHierarchy(rnd *rand.Rand, c allreduce.Config) ([]allreduce.Config, string) {
	hostOf := randomHosts(rnd)

	c.PeerTimeout = time.Minute
	c.Tuning.Algorithm = pick(rnd, "hierarchical", "hierarchical-pairwise",
		"allreduce:hierarchical-flat,broadcast:hierarchical-flat,reduce:hierarchical-flat")
	c.Tuning.SubChunk = pick(rnd, 1000, 4096)
	c.Tuning.Depth = pick(rnd, 1, 2, 4)
	c.Tuning.Conns = pick(rnd, 1, 2)
	switch pick(rnd, "rank order", "interleaved", "consecutive") {
	case "rank order": // needs consecutive ranks on each host
		c = withAlgorithm(inRankOrder(c), "allreduce:hierarchical-ordered")
	case "interleaved":
		shuffle(rnd, hostOf)
	}

	// Keep the network of c, but use shm instead of inproc within the hosts.
	configs := hostConfigs(hostOf, c)
	for rank, host := range hostOf {
		configs[rank].Drivers[0] = hostDriver{shmDriver(), host}
	}

	description := fmt.Sprintf("hosts %v, %s, sub-chunk %d, depth %d, %d connections",
		hostOf, c.Tuning.Algorithm, c.Tuning.SubChunk, c.Tuning.Depth, c.Tuning.Conns)
	return configs, description
}

// randomHosts returns the host of each rank, for 2 or 3 hosts with up to 4 consecutive ranks each.
func randomHosts(rnd *rand.Rand) (hostOf []int) {
	hosts := pick(rnd, 2, 3)
	sizes := generate(hosts, func() int { return pick(rnd, 1, 2, 3) })
	sizes[0]++ // at least one host has several ranks
	if oneIn(rnd, 3) {
		sizes = slices.Repeat([]int{sizes[0]}, hosts)
	}

	for _, host := range rnd.Perm(hosts) {
		hostOf = append(hostOf, slices.Repeat([]int{host}, sizes[host])...)
	}
	return hostOf
}

// TestHierarchicalDifferential is TestDifferential for the hierarchical algorithms.
func TestHierarchicalDifferential(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	collectives := []string{"AllReduce", "AllReduceTo", "ReduceScatter", "ReduceScatterV", "AllGather", "AllGatherV", "BroadcastTo", "Reduce"}

	for range 2 {
		network := modeledNetwork(inproc.Config{})
		if oneIn(rnd, 2) {
			network = withPinning(network)
		}
		configs, description := randomHierarchy(rnd, using(network))
		t.Log(description)

		gen := &generator{Rand: rnd, ranks: len(configs), order: configs[0].ReductionOrder}
		types := []stepFactory{
			integerSteps[int8](gen),
			floatSteps[float32](gen),
			complexSteps[complex128](gen),
			halfSteps(gen, reduce.NewBFloat16, reduce.BFloat16.Float32),
		}
		var steps []step
		for _, name := range collectives {
			newStep := pick(rnd, types...)
			steps = append(steps, newStep(name))
		}

		requireNoErrors(t, runRanks(t, configs, gen.inRandomOrder(steps)))
	}
}

// A laggingStore holds back updates from the time that pause is closed until resume is.
type laggingStore struct {
	rendezvous.Store
	pause, resume <-chan struct{}
}

func (s laggingStore) Watch(ctx context.Context, prefix string) iter.Seq2[rendezvous.Update, error] {
	return func(yield func(rendezvous.Update, error) bool) {
		for update, err := range s.Store.Watch(ctx, prefix) {
			select {
			case <-s.pause:
				<-s.resume
			default:
			}
			if !yield(update, err) {
				return
			}
		}
	}
}

// TestHierarchicalCancelWhileRead cancels rank 0 while rank 1 is reading its input in place. Rank 0 may
// then reuse the buffer, so rank 1 must not forward its partial sum, even if it has not heard of the abort.
func TestHierarchicalCancelWhileRead(t *testing.T) {
	testenv.Long(t)
	const block = 8192
	counts := []int{0, 0, 0, block} // only rank 3, on the other host, has a result

	// These three events happen in this order.
	rank0Ctx, cancelRank0 := context.WithCancel(t.Context())
	defer cancelRank0()
	rank0Returned := make(chan struct{})
	storeResumed, resumeStore := context.WithCancel(t.Context())
	defer resumeStore()

	// From the first event to the last, the store does not tell the other ranks of the abort.
	configs := shmHostConfigs([]int{0, 0, 1, 1}, withAlgorithm(allreduce.Config{}, "hierarchical"))
	for rank, client := range attachStore(configs) {
		if rank != 0 {
			configs[rank].Store = laggingStore{Store: client, pause: rank0Ctx.Done(), resume: storeResumed.Done()}
		}
	}

	errs := runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		src, err := allreduce.Alloc[int32](g, block)
		if err != nil {
			return err
		}
		defer allreduce.Free(g, src)
		dst := make([]int32, counts[g.Rank()])

		sum := reduce.Func("sum", true, func(in, inout []int32) {
			if g.Rank() == 1 {
				cancelRank0()
				<-rank0Returned
				time.AfterFunc(200*time.Millisecond, resumeStore) // time for a forwarded sum to arrive
			}
			addTo(in, inout)
		})
		if g.Rank() == 0 {
			ctx = rank0Ctx
			defer close(rank0Returned)
		}
		return allreduce.ReduceScatterV(ctx, g, dst, src, counts, sum)
	})

	assert.Error(t, errs[3], "rank 3 received a sum of data that rank 0 had taken back")
	assert.ErrorIs(t, errs[0], allreduce.ErrAborted)
}

// TestTripIsPaidOnce runs large collectives in virtual time on links that only delay messages. Each
// delay must move Depth sub-chunks over the busiest link, apart from one trip through all hosts.
func TestTripIsPaidOnce(t *testing.T) {
	testenv.Costly(t)
	if testenv.Race {
		t.Skip("too slow with the race detector")
	}

	const (
		hosts    = 8
		local    = 2 // ranks per host
		bytes    = 28 << 20
		depth    = 4
		subChunk = 128 << 10
		delay    = time.Millisecond
		shard    = bytes / local / (depth * subChunk) // delays to send one rank's shard once
	)
	for _, c := range []struct {
		collective, algorithm string
		maxDelays             int
	}{
		{"AllReduce", "hierarchical-ordered", shard + 2*hosts},           // along the chain of hosts and back
		{"AllReduce", "hierarchical", 2*shard*(hosts-1)/hosts + 2*hosts}, // twice around the ring of hosts
		{"Broadcast", "hierarchical", shard + hosts},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := using(modeledNetwork(inproc.Config{Latency: delay}))
			cfg.Tuning = allreduce.Tuning{Algorithm: c.algorithm, Depth: depth, SubChunk: subChunk}
			elapsed := make([]time.Duration, hosts*local)

			requireNoErrors(t, runOnHosts(t, slices.Repeat([]int{local}, hosts), cfg, func(ctx context.Context, g *allreduce.Group) error {
				x := make([]float32, bytes/4)
				r := allreduce.AllReduceRequest(x, x, reduce.Sum)
				if c.collective == "Broadcast" {
					r = allreduce.BroadcastRequest(x, x, 0)
				}

				// All ranks start at the next whole second. A barrier would release them at different times.
				start := time.Now().Truncate(time.Second).Add(time.Second)
				time.Sleep(time.Until(start)) //nolint:forbidigo // the delay is part of the scenario
				err := g.Do(ctx, r)
				elapsed[g.Rank()] = time.Since(start)
				return err
			}))

			name := c.collective + " " + c.algorithm
			delays := int(slices.Max(elapsed) / delay)
			t.Logf("%s: %d delays", name, delays)
			assert.LessOrEqual(t, delays, c.maxDelays, name)
		})
	}
}
