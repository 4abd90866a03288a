package planner

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/plan/verify"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/placement"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

var (
	f32 = reduce.TypeOf[float32]()
	f16 = reduce.TypeOf[reduce.Float16]()
)

// A shape is a cluster with localSize ranks on each host.
type shape struct{ hosts, localSize int }

func (s shape) ranks() int     { return s.hosts * s.localSize }
func (s shape) String() string { return fmt.Sprintf("%dx%d", s.hosts, s.localSize) }

// cluster returns rank 0's configuration for hosts with localSize consecutive ranks each.
func cluster(hosts, localSize int) Config {
	cfg := Config{
		Profile: tuner.Default(),
		Hosts:   make([][]int, hosts),
		Query: tuner.Query{
			Ranks:            hosts * localSize,
			Hosts:            slices.Repeat([]int{localSize}, hosts),
			HostsConsecutive: true,
			Shared:           localSize > 1,
		},
	}
	cfg.Profile.Cores = 8
	for rank := range cfg.Query.Ranks {
		host := rank / localSize
		cfg.Hosts[host] = append(cfg.Hosts[host], rank)
	}
	return cfg
}

// twoRacks is like cluster, with the hosts divided between two racks: alternately, or else in halves.
// It also returns each rank's rack.
func twoRacks(s shape, alternating bool) (cfg Config, racks []int) {
	var locations []string
	for rank := range s.ranks() {
		host := rank / s.localSize
		rack := 2 * host / s.hosts
		if alternating {
			rack = host % 2
		}
		racks = append(racks, rack)
		locations = append(locations, fmt.Sprintf("rack=r%d/node=n%02d", rack, host))
	}

	cfg = cluster(s.hosts, s.localSize)
	cfg.Query.Uplinks = tuner.Uplinks(locations)
	cfg.RingOrder = placement.OrderLocations(locations)
	return cfg, racks
}

// newCall returns a valid call with count elements per block, or in total if c has no blocks.
func newCall(c schedule.Collective, typ reduce.Type, ranks, count int) Call {
	l := schedule.Layout{
		Collective: c,
		Ranks:      ranks,
		Chunks:     1,
		Elem:       typ.Size(),
		Count:      count,
	}
	return Call{
		Collective: c,
		Type:       typ,
		Op:         reduce.Sum,
		DstLen:     l.ResultLen(0),
		SrcLen:     l.SourceLen(0),
	}
}

// compile returns a new compiled call.
func compile(p *Planner, c Call) (*CompiledCall, error) {
	compiled := &CompiledCall{Call: c}
	return compiled, p.Compile(compiled)
}

func mustCompile(t *testing.T, p *Planner, c Call) *CompiledCall {
	t.Helper()
	compiled, err := compile(p, c)
	require.NoError(t, err, "%+v", c)
	return compiled
}

// TestFingerprints checks that calls that differ in one argument have different fingerprints, and that a compiled
// call keeps nothing of the one whose memory it reuses.
func TestFingerprints(t *testing.T) {
	const base, shorter = 0, 6 // indices in calls
	calls := slices.Repeat([]Call{newCall(schedule.Reduce, f32, 2, 4)}, 7)
	calls[1].Collective = schedule.AllReduce
	calls[2].Type = reduce.TypeOf[int32]()
	calls[3].Op = reduce.Max
	calls[4].Root = 1
	calls[5].Caller = wire.Barrier
	calls[shorter].DstLen, calls[shorter].SrcLen = 8, 8
	for _, counts := range [][]int{nil, {4, 4}} { // the same blocks, with and without counts
		c := newCall(schedule.AllGather, f32, 2, 4)
		c.Counts = counts
		calls = append(calls, c)
	}

	p := New(cluster(2, 1))
	var results []*CompiledCall
	for i, c := range calls {
		compiled := mustCompile(t, p, c)
		for k, other := range results {
			assert.NotEqual(t, fingerprintOf(other), fingerprintOf(compiled), "calls %d and %d", k, i)
			assert.NotEqual(t, other.Job.Hash, compiled.Job.Hash, "calls %d and %d", k, i)
		}
		results = append(results, compiled)
	}

	var reused CompiledCall
	for i, c := range slices.Backward(calls) {
		reused.Call = c
		require.NoError(t, p.Compile(&reused))
		assert.Equal(t, results[i].Job.Layout, reused.Job.Layout, "call %d", i)
		assert.Equal(t, results[i].Job.Prepared, reused.Job.Prepared, "call %d", i)

		decoded, err := wire.ParseFingerprint(reused.Job.Fingerprint[:])
		require.NoError(t, err)
		assert.Equal(t, fingerprintOf(results[i]), decoded, "call %d", i)
	}
	assert.Same(t, results[base].Job.Program, results[shorter].Job.Program, "programs do not depend on the size")
}

// Only the first call of a size class allocates, whatever the order of the calls.
func TestNewLengthDoesNotAllocate(t *testing.T) {
	p := New(cluster(2, 2))
	var calls []Call
	for count := 961; count <= 1024; count++ { // one size class
		prescaled := newCall(schedule.AllReduce, f16, 4, count)
		prescaled.Op = reduce.Sum.Prescale(float64(count))
		uneven := withCounts(newCall(schedule.AllToAll, f32, 4, count), 0, 4, count)
		calls = append(calls, newCall(schedule.AllGather, f32, 4, count), prescaled, uneven)
	}

	var compiled CompiledCall
	next := 0
	compileThree := func() {
		for range 3 {
			compiled.Call = calls[next]
			next++
			if err := p.Compile(&compiled); err != nil {
				t.Error(err)
			}
		}
	}
	assert.Zero(t, testing.AllocsPerRun(len(calls)/3-1, compileThree))
}

// A caller that changes its counts in place must not change the compiled call.
func TestCompileCopiesCounts(t *testing.T) {
	c := newCall(schedule.AllToAll, f32, 3, 2)
	c.Counts = []int{2, 1, 3}
	c.RecvCounts = []int{2, 1, 3}
	compiled := mustCompile(t, New(cluster(3, 1)), c)

	clear(c.Counts)
	clear(c.RecvCounts)
	assert.Equal(t, []int{2, 1, 3}, compiled.Call.Counts)
	assert.Equal(t, []int{2, 1, 3}, compiled.Call.RecvCounts)
}

// A program that keeps creating operators must not fill the memory. Their templates also share one entry of recent.
func TestTemplatesAreLimited(t *testing.T) {
	p := New(cluster(2, 1))
	c := newCall(schedule.AllReduce, f32, 2, 1)
	for i := range 2 * maxTemplates {
		c.Op = reduce.Func(fmt.Sprint("op", i), true, func(_, _ []float32) {})
		require.Equal(t, c.Op, mustCompile(t, p, c).Job.Reducer.Op())
		require.LessOrEqual(t, len(p.templates), maxTemplates)
	}
}

func TestRequiredAlgorithm(t *testing.T) {
	cfg := cluster(4, 1)
	cfg.Algorithms = tuner.Selection{schedule.AllReduce: tuner.Ring, schedule.Broadcast: tuner.Ring}
	p := New(cfg)
	compiled := mustCompile(t, p, newCall(schedule.AllReduce, f32, 4, 1))
	assert.Equal(t, tuner.Ring, compiled.Job.Program.Schedule.Name)

	c := newCall(schedule.Broadcast, f32, 4, 1)
	_, err := compile(p, c)
	assert.ErrorIs(t, err, transport.ErrNotSupported)
	assert.ErrorContains(t, err, `algorithm "ring" is not implemented for broadcast`)

	c.Caller = wire.Split // internal collectives select automatically
	mustCompile(t, p, c)
}

// A user-defined operator divides its work sooner, unless another rank may use the built-in operator of the same name.
func TestUserDefinedOperatorWithinHost(t *testing.T) {
	p := New(cluster(1, 2))
	planOf := func(op reduce.Op) string {
		call := newCall(schedule.AllReduce, f32, 2, 4<<10)
		call.Op = op
		return mustCompile(t, p, call).Choice.Plan
	}
	keep := func(_, _ []float32) {}

	assert.Equal(t, "direct-flat", planOf(reduce.Sum))
	assert.Equal(t, "direct-flat", planOf(reduce.Func("sum", true, keep)))
	assert.Equal(t, "direct", planOf(reduce.Func("keep", true, keep)))
}

func TestSortHosts(t *testing.T) {
	hosts := [][]int{{0, 1}, {2}, {3, 4}}
	assert.Equal(t, hosts, tuner.SortHosts(hosts, nil))
	assert.Equal(t, [][]int{{3, 4}, {0, 1}, {2}}, tuner.SortHosts(hosts, []int{4, 3, 0, 1, 2}))
	assert.Equal(t, [][]int{{0, 1}, {2}, {3, 4}}, hosts, "the argument must not be modified")
}

// withCounts converts c to rank's part of a call whose blocks have 0, 1 or 2 times count elements.
func withCounts(c Call, rank, ranks, count int) Call {
	for peer := range ranks {
		if c.Collective.HasPairBlocks() {
			pairCount := func(from, to int) int { return from * (to + 1) % 3 * count }
			c.Counts = append(c.Counts, pairCount(rank, peer))
			c.RecvCounts = append(c.RecvCounts, pairCount(peer, rank))
		} else {
			c.Counts = append(c.Counts, peer%3*count)
		}
	}

	l := schedule.Layout{
		Collective: c.Collective,
		Ranks:      ranks,
		Rank:       rank,
		Root:       c.Root,
		Elem:       c.Type.Size(),
	}
	l.BlockEnds = schedule.BlockEnds(c.Counts, l.Elem)
	if c.RecvCounts != nil {
		l.RecvBlockEnds = schedule.BlockEnds(c.RecvCounts, l.Elem)
	}
	c.DstLen = l.ResultLen(rank)
	c.SrcLen = l.SourceLen(rank)
	return c
}

// checkAgreement plans a call on every rank, and verifies that the ranks' steps form one valid plan.
func checkAgreement(t *testing.T, planners []*Planner, callOf func(rank int) Call) {
	t.Helper()
	name := fmt.Sprintf("%+v", callOf(0))
	first := mustCompile(t, planners[0], callOf(0))

	combined := first.Job.Program.Schedule.Plan()
	for rank, p := range planners {
		compiled := mustCompile(t, p, callOf(rank))
		require.Equal(t, first.Choice, compiled.Choice, name)
		require.Equal(t, fingerprintOf(first), fingerprintOf(compiled), name)
		require.Equal(t, first.Job.Method, compiled.Job.Method, name)
		combined.Steps[rank] = compiled.Job.Program.Schedule.Steps(rank)
	}

	require.NoError(t, verify.Check(combined), name)
	if planners[0].cfg.Query.RankOrder {
		require.True(t, verify.LeftToRight(combined), "%s does not reduce in rank order: %s", combined.Name, name)
	}
}

// checkAllCallsAgree runs checkAgreement for every collective, with and without counts, on sizes from
// empty to several MiB.
func checkAllCallsAgree(t *testing.T, planners []*Planner) {
	ranks := len(planners)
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
}

func TestPlansAgreeAcrossRanks(t *testing.T) {
	testenv.Long(t)
	for _, s := range []shape{{1, 1}, {1, 4}, {2, 1}, {5, 1}, {8, 1}, {2, 3}, {4, 2}} {
		for _, rankOrder := range []bool{false, true} {
			t.Run(fmt.Sprintf("%v/rankOrder=%v", s, rankOrder), func(t *testing.T) {
				cfg, _ := twoRacks(s, true)
				cfg.Query.RankOrder = rankOrder

				var planners []*Planner
				for rank := range s.ranks() {
					cfg.Rank = rank
					planners = append(planners, New(cfg))
				}
				checkAllCallsAgree(t, planners)
			})
		}
	}
}

// TestUplinkTraffic checks that the tuner limits uplink traffic if it knows the racks but has no
// measured profile. It counts the bytes in the compiled schedule, so it also detects estimates that
// misjudge an algorithm.
func TestUplinkTraffic(t *testing.T) {
	testenv.Long(t)
	for _, s := range []shape{{8, 1}, {12, 1}, {16, 1}, {8, 4}, {12, 4}, {16, 4}} {
		for _, alternating := range []bool{false, true} {
			t.Run(fmt.Sprintf("%v/alternating=%v", s, alternating), func(t *testing.T) {
				cfg, racks := twoRacks(s, alternating)
				checkUplinkTraffic(t, New(cfg), racks)
			})
		}
	}
}

// checkUplinkTraffic compares the bytes that leave a rack in an AllReduce with those of a ring of
// float32 that leaves each rack once.
func checkUplinkTraffic(t *testing.T, p *Planner, racks []int) {
	ranks := len(racks)
	for _, typ := range []reduce.Type{f32, f16} {
		for _, mib := range []int{1, 2, 3, 4, 6, 8, 16, 32, 64, 128, 256} {
			count := (mib << 20) / typ.Size()
			compiled := mustCompile(t, p, newCall(schedule.AllReduce, typ, ranks, count))
			sent, _ := traffic(t, compiled, racks)

			ringBytes := 2 * float64(count*f32.Size()) * float64(ranks-1) / float64(ranks)
			if ratio := float64(sent) / ringBytes; ratio < 0.25 || ratio > 1.3 {
				t.Errorf("%d MiB of %v: %s sends %.2f times a ring's bytes", mib, typ, compiled.Choice.Algorithm, ratio)
			}
		}
	}
}

// fingerprintOf returns the fingerprint that the log has for c.
func fingerprintOf(c *CompiledCall) wire.Fingerprint {
	f := c.Entry.Template.Fingerprint
	f.Bytes = c.Entry.Length
	f.CountsHash = c.Entry.CountsHash
	return f
}
