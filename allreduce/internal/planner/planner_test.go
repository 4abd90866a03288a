package planner

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

var f32, f16 = reduce.TypeOf[float32](), reduce.TypeOf[reduce.Float16]()

// cluster returns rank 0's configuration for hosts with localSize consecutive ranks each.
func cluster(hosts, localSize int) Config {
	cfg := Config{Profile: tuner.Default(), Hosts: make([][]int, hosts), Query: tuner.Query{
		Ranks:            hosts * localSize,
		Hosts:            slices.Repeat([]int{localSize}, hosts),
		HostsConsecutive: true,
		Shared:           localSize > 1,
	}}
	cfg.Profile.Cores = 8
	for rank := range cfg.Query.Ranks {
		cfg.Hosts[rank/localSize] = append(cfg.Hosts[rank/localSize], rank)
	}
	return cfg
}

// twoRacks is like cluster, with the hosts divided between two racks. It also returns each rank's
// rack.
func twoRacks(hosts, localSize int, alternating bool) (cfg Config, racks []int) {
	cfg = cluster(hosts, localSize)
	var locations []string
	for rank := range cfg.Query.Ranks {
		host := rank / localSize
		rack := 2 * host / hosts
		if alternating {
			rack = host % 2
		}
		racks, locations = append(racks, rack), append(locations, fmt.Sprintf("rack=r%d/node=n%02d", rack, host))
	}
	cfg.Query.Uplinks, cfg.RingOrder = tuner.Uplinks(locations), placement.OrderLocations(locations)
	return cfg, racks
}

// newCall returns a valid call with count elements per block, or in total if c has no blocks.
func newCall(c schedule.Collective, typ reduce.Type, ranks, count int) Call {
	l := schedule.Layout{Collective: c, Ranks: ranks, Chunks: 1, Elem: typ.Size(), Count: count}
	return Call{Collective: c, Type: typ, Op: reduce.Sum, DstLen: l.ResultLen(0), SrcLen: l.SourceLen(0)}
}

func mustLookup(t *testing.T, p *Planner, c Call) *CompiledCall {
	t.Helper()
	compiled, err := p.Lookup(&c)
	require.NoError(t, err, "%+v", c)
	return compiled
}

func TestCacheKey(t *testing.T) {
	p := New(cluster(2, 1))
	calls := slices.Repeat([]Call{newCall(schedule.Reduce, f32, 2, 4)}, 7)
	calls[1].Collective = schedule.AllReduce
	calls[2].Type = reduce.TypeOf[int32]()
	calls[3].Op = reduce.Max
	calls[4].Root = 1
	calls[5].Caller = BarrierCaller
	calls[6].DstLen, calls[6].SrcLen = 8, 8
	for _, counts := range [][]int{nil, {4, 4}} {
		c := newCall(schedule.AllGather, f32, 2, 4)
		c.Counts = counts
		calls = append(calls, c)
	}
	var results []*CompiledCall
	for i, c := range calls {
		compiled := mustLookup(t, p, c)
		for k, other := range results {
			assert.NotEqual(t, other.Fingerprint, compiled.Fingerprint, "calls %d and %d", k, i)
		}
		results = append(results, compiled)
	}
	for i, c := range calls {
		assert.Same(t, results[i], mustLookup(t, p, c), "call %d", i)
		assert.Zero(t, testing.AllocsPerRun(10, func() { _, _ = p.Lookup(&c) }), "allocations per cache hit")
	}
	assert.Same(t, results[0].Job.Program, results[6].Job.Program, "programs do not depend on the size")

	private, err := p.Compile(&calls[0])
	require.NoError(t, err)
	assert.NotSame(t, private, mustLookup(t, p, calls[0]))
}

func TestCacheCopiesCounts(t *testing.T) {
	p, c := New(cluster(3, 1)), newCall(schedule.AllToAll, f32, 3, 2)
	c.Counts, c.RecvCounts = []int{2, 1, 3}, []int{2, 1, 3}
	first := mustLookup(t, p, c)
	for _, counts := range [][]int{c.Counts, c.RecvCounts} {
		slices.Reverse(counts[1:])
		assert.False(t, first.Call.Equal(&c))
		assert.NotSame(t, first, mustLookup(t, p, c))
		slices.Reverse(counts[1:])
		assert.Same(t, first, mustLookup(t, p, c))
	}
}

func TestCacheEviction(t *testing.T) {
	p := New(cluster(2, 1))
	size := func() (n int) {
		for _, bucket := range p.cache {
			n += len(bucket)
		}
		require.Equal(t, n, p.numCached)
		return n
	}
	c := newCall(schedule.AllReduce, f32, 2, 1)
	for i := range 3 * maxBucket { // these calls have the same hash
		c.Op = reduce.Func(fmt.Sprint("op", i), true, func(_, _ []float32) {})
		require.Same(t, mustLookup(t, p, c), mustLookup(t, p, c))
		require.Equal(t, min(i+1, maxBucket), size())
	}

	// A cycle slightly longer than the cache would never hit with LRU eviction.
	results, hits := make([]*CompiledCall, p.capacity()*11/10), 0
	for range 2 {
		for count := range results {
			compiled := mustLookup(t, p, newCall(schedule.AllReduce, f32, 2, count))
			if compiled == results[count] {
				hits++
			}
			results[count] = compiled
			require.Equal(t, count, compiled.Job.Layout.Count)
			require.LessOrEqual(t, size(), p.capacity())
		}
	}
	assert.Greater(t, hits, len(results)/2)
	assert.Equal(t, 64, New(cluster(4096, 1)).capacity())
}

func TestRequiredAlgorithm(t *testing.T) {
	cfg := cluster(4, 1)
	cfg.Algorithms = tuner.Selection{schedule.AllReduce: tuner.Ring, schedule.Broadcast: tuner.Ring}
	p := New(cfg)
	assert.Equal(t, tuner.Ring, mustLookup(t, p, newCall(schedule.AllReduce, f32, 4, 1)).Job.Program.Schedule.Name)

	c := newCall(schedule.Broadcast, f32, 4, 1)
	_, err := p.Lookup(&c)
	assert.ErrorIs(t, err, transport.ErrNotSupported)
	assert.ErrorContains(t, err, `algorithm "ring" is not implemented for broadcast`)
	c.Caller = "Split" // internal collectives select automatically
	mustLookup(t, p, c)
}

func TestSortHosts(t *testing.T) {
	hosts := [][]int{{0, 1}, {2}, {3, 4}}
	assert.Equal(t, hosts, sortHosts(hosts, nil))
	assert.Equal(t, [][]int{{3, 4}, {0, 1}, {2}}, sortHosts(hosts, []int{4, 3, 0, 1, 2}))
	assert.Equal(t, [][]int{{0, 1}, {2}, {3, 4}}, hosts, "the argument must not be modified")
}

// withCounts converts c to rank's part of a call whose blocks have 0, 1 or 2 times count elements.
func withCounts(c Call, rank, ranks, count int) Call {
	l := schedule.Layout{Collective: c.Collective, Ranks: ranks, Rank: rank, Root: c.Root, Elem: c.Type.Size()}
	for peer := range ranks {
		if c.Collective.HasPairBlocks() {
			c.Counts = append(c.Counts, rank*(peer+1)%3*count)
			c.RecvCounts = append(c.RecvCounts, peer*(rank+1)%3*count)
		} else {
			c.Counts = append(c.Counts, peer%3*count)
		}
	}
	l.BlockEnds = schedule.BlockEnds(c.Counts, l.Elem)
	if c.RecvCounts != nil {
		l.RecvBlockEnds = schedule.BlockEnds(c.RecvCounts, l.Elem)
	}
	c.DstLen, c.SrcLen = l.ResultLen(rank), l.SourceLen(rank)
	return c
}

// checkAgreement plans a call on every rank, and verifies that the ranks' steps form one valid plan.
func checkAgreement(t *testing.T, planners []*Planner, call func(rank int) Call) {
	t.Helper()
	first, name := mustLookup(t, planners[0], call(0)), fmt.Sprintf("%+v", call(0))
	combined := first.Job.Program.Schedule.Plan()
	for rank, p := range planners {
		compiled := mustLookup(t, p, call(rank))
		require.Equal(t, first.Choice, compiled.Choice, name)
		require.Equal(t, first.Fingerprint, compiled.Fingerprint, name)
		require.Equal(t, first.Job.Eager == nil, compiled.Job.Eager == nil, name)
		combined.Steps[rank] = compiled.Job.Program.Schedule.Steps(rank)
	}
	require.NoError(t, verify.Check(combined), name)
	if planners[0].cfg.Query.RankOrder {
		require.True(t, verify.LeftToRight(combined), "%s does not reduce in rank order: %s", combined.Name, name)
	}
}

func TestPlansAgreeAcrossRanks(t *testing.T) {
	for _, shape := range [][2]int{{1, 1}, {1, 4}, {2, 1}, {5, 1}, {8, 1}, {2, 3}, {4, 2}} {
		for _, rankOrder := range []bool{false, true} {
			t.Run(fmt.Sprintf("%dx%d/rankOrder=%v", shape[0], shape[1], rankOrder), func(t *testing.T) {
				cfg, _ := twoRacks(shape[0], shape[1], true)
				cfg.Query.RankOrder = rankOrder
				ranks := cfg.Query.Ranks
				var planners []*Planner
				for cfg.Rank = range ranks {
					planners = append(planners, New(cfg))
				}
				for _, collective := range schedule.Collectives() {
					for _, typ := range []reduce.Type{f32, f16} {
						for _, count := range []int{0, 1, 1000, 1 << 16, 1 << 22} {
							c := newCall(collective, typ, ranks, count)
							c.Root = ranks / 2
							checkAgreement(t, planners, func(int) Call { return c })
							if collective.HasBlocks() {
								checkAgreement(t, planners, func(rank int) Call { return withCounts(c, rank, ranks, count) })
							}
						}
					}
				}
			})
		}
	}
}

// TestUplinkTraffic checks that the tuner limits uplink traffic if it knows the racks but has no
// measured profile. It counts the bytes in the compiled schedule, so it also detects estimates that
// misjudge an algorithm.
func TestUplinkTraffic(t *testing.T) {
	for _, shape := range [][2]int{{8, 1}, {12, 1}, {16, 1}, {8, 4}, {12, 4}, {16, 4}} {
		for _, alternating := range []bool{false, true} {
			cfg, racks := twoRacks(shape[0], shape[1], alternating)
			p, ranks := New(cfg), len(racks)
			for _, typ := range []reduce.Type{f32, f16} {
				for _, mib := range []int{1, 2, 3, 4, 6, 8, 16, 32, 64, 128, 256} {
					count := mib << 20 / typ.Size()
					compiled := mustLookup(t, p, newCall(schedule.AllReduce, typ, ranks, count))
					ring := 2 * float64(count*f32.Size()) * float64(ranks-1) / float64(ranks)
					sent, _ := traffic(t, compiled, racks)
					if ratio := float64(sent) / ring; ratio < 0.25 || ratio > 1.3 {
						t.Errorf("%dx%d ranks, alternating=%v, %d MiB of %v: %s sends %.2f times a ring's bytes",
							shape[0], shape[1], alternating, mib, typ, compiled.Choice.Algorithm, ratio)
					}
				}
			}
		}
	}
}
