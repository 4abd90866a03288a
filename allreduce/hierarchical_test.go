package allreduce_test

import (
	"context"
	"errors"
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
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// modeledNetwork returns an in-process transport that provides no shared memory.
func modeledNetwork(c inproc.Config) transport.Driver {
	return faultyDriver{Driver: inproc.NewNetwork(c), name: "network"}
}

// sentBytes returns the payload that g has passed to its transport since the last call.
func sentBytes(g *allreduce.Group) int64 {
	for i, bytes := range g.Stats().Bytes {
		if observe.Stage(i).String() == "send" {
			return bytes
		}
	}
	return 0
}

// TestEachRankSendsItsShard checks that only the traffic between hosts reaches the transport, divided
// evenly among the local ranks, and that results travel as half types.
func TestEachRankSendsItsShard(t *testing.T) {
	const hosts, local, block = 2, 3, 1000
	c := allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "hierarchical", CollectStats: true}}
	requireNoErrors(t, runOnHosts(t, []int{local, local}, c, func(ctx context.Context, g *allreduce.Group) (err error) {
		for _, c := range []struct {
			name         string
			count, bytes int
		}{
			{"AllReduce", hosts * local * block, block * (4 + 2)},
			{"ReduceScatter", block, block * 4},
			{"AllGather", block, block * 2},
			{"Broadcast", local * block, block * 2 * (1 - g.Rank()/local)},
		} {
			sentBytes(g)
			err = errors.Join(err, callCollective[reduce.BFloat16](ctx, g, c.name, callArgs{c.count, 1, reduce.Sum}))
			assert.EqualValues(t, c.bytes, sentBytes(g), "%s on rank %d", c.name, g.Rank())
		}
		return err
	}))
}

// randomHierarchy returns the configurations of ranks on random hosts that use a hierarchical algorithm
// with many windows, and a description.
func randomHierarchy(rnd *rand.Rand, c allreduce.Config) ([]allreduce.Config, string) {
	sizes := generate(2+rnd.IntN(2), func() int { return 1 + rnd.IntN(3) })
	if sizes[0]++; rnd.IntN(3) == 0 {
		sizes = slices.Repeat(sizes[:1], len(sizes))
	}
	var hostOf []int
	for _, host := range rnd.Perm(len(sizes)) {
		hostOf = append(hostOf, slices.Repeat([]int{host}, sizes[host])...)
	}
	c.PeerTimeout, c.Tuning.Algorithm = time.Minute, "hierarchical"
	c.Tuning.SubChunk, c.Tuning.Depth, c.Tuning.Conns = pick(rnd, 1000, 4096), pick(rnd, 1, 2, 4), pick(rnd, 1, 2)
	switch rnd.IntN(3) {
	case 0:
		c = withAlgorithm(inRankOrder(c), "allreduce:hierarchical-ordered")
	case 1:
		rnd.Shuffle(len(hostOf), func(i, j int) { hostOf[i], hostOf[j] = hostOf[j], hostOf[i] })
	}
	configs := hostConfigs(hostOf, c)
	for rank := range configs {
		configs[rank].Drivers[0] = hostDriver{drivers()["shm"](), hostOf[rank]}
	}
	return configs, fmt.Sprintf("hosts %v, %s, sub-chunk %d, depth %d, %d connections",
		hostOf, c.Tuning.Algorithm, c.Tuning.SubChunk, c.Tuning.Depth, c.Tuning.Conns)
}

// TestHierarchicalDifferential is TestDifferential for the hierarchical algorithms.
func TestHierarchicalDifferential(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	for range 2 {
		network := modeledNetwork(inproc.Config{})
		if rnd.IntN(2) == 0 {
			network = &pinningDriver{Driver: network, maxRegion: 1 << 30}
		}
		configs, name := randomHierarchy(rnd, using(network))
		t.Log(name)
		gen := &generator{Rand: rnd, ranks: len(configs), order: configs[0].ReductionOrder}
		types := []stepFactory{
			integerSteps[int8](gen), floatSteps[float32](gen), complexSteps[complex128](gen),
			halfSteps(gen, reduce.NewBFloat16, reduce.BFloat16.Float32),
		}
		var steps []step
		for _, name := range []string{
			"AllReduce", "AllReduceTo", "ReduceScatter", "ReduceScatterV", "AllGather", "AllGatherV", "BroadcastTo",
		} {
			steps = append(steps, pick(rnd, types...)(name))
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
	canceled, cancel := context.WithCancel(t.Context())
	defer cancel()
	returned := make(chan struct{})
	c := allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "hierarchical"}}
	resumed, resume := context.WithCancel(t.Context())
	defer resume()
	configs, store := shmHostConfigs([]int{0, 0, 1, 1}, c), rendezvous.NewMemory()
	for rank := range configs {
		if configs[rank].Store = store.Client(); rank != 0 {
			configs[rank].Store = laggingStore{configs[rank].Store, canceled.Done(), resumed.Done()}
		}
	}
	errs := runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		src, err := allreduce.Alloc[int32](g, block)
		if err != nil {
			return err
		}
		defer allreduce.Free(g, src)
		sum := reduce.Func("sum", true, func(in, inout []int32) {
			if g.Rank() == 1 {
				cancel()
				<-returned
				time.AfterFunc(200*time.Millisecond, resume)
			}
			for i := range inout {
				inout[i] += in[i]
			}
		})
		if g.Rank() == 0 {
			ctx = canceled
			defer close(returned)
		}
		counts := []int{0, 0, 0, block}
		dst := make([]int32, counts[g.Rank()])
		return allreduce.ReduceScatterV(ctx, g, dst, src, counts, sum)
	})
	assert.Error(t, errs[3])
	assert.ErrorIs(t, errs[0], allreduce.ErrAborted)
}

// TestTripIsPaidOnce runs large collectives in virtual time on links that only delay messages. Each
// delay must move Depth sub-chunks over the busiest link, apart from one trip through all hosts.
func TestTripIsPaidOnce(t *testing.T) {
	testenv.Long(t)
	if testenv.Race {
		t.Skip("too slow with the race detector")
	}
	const hosts, local, bytes, depth, subChunk, delay = 8, 2, 28 << 20, 4, 128 << 10, time.Millisecond
	const shard = bytes / local / (depth * subChunk) // delays to send a shard once
	for _, c := range []struct {
		collective, algorithm string
		delays                int
	}{
		{"AllReduce", "hierarchical-ordered", shard + 2*hosts},
		{"AllReduce", "hierarchical", 2*shard*(hosts-1)/hosts + 2*hosts},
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
				start := time.Now().Truncate(time.Second).Add(time.Second)
				time.Sleep(time.Until(start)) //nolint:forbidigo // the delay is part of the scenario
				err := g.Do(ctx, r)
				elapsed[g.Rank()] = time.Since(start)
				return err
			}))
			name, delays := fmt.Sprint(c.collective, " ", c.algorithm), int(slices.Max(elapsed)/delay)
			t.Logf("%s: %d delays", name, delays)
			assert.LessOrEqual(t, delays, c.delays, name)
		})
	}
}
