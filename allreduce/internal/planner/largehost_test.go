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
	"github.com/ringo-ccl/ringo/internal/test/plantest"
	"github.com/ringo-ccl/ringo/reduce"
)

// largeHost returns the configuration for ranks on a host with 2 sockets of 8 caches of 8 cores. As in
// package bootstrap, more than 64 ranks form one set per socket.
func largeHost(ranks int) Config {
	cfg := cluster(max(ranks/64, 1), min(ranks, 64))
	cfg.Profile.Cores = 128
	cfg.Query.Places = plantest.Places(ranks, 8, 8)
	return cfg
}

// A tally counts messages, each of which has a flag that its receiver polls, and their bytes.
type tally struct{ messages, bytes int }

func (t *tally) add(bytes int) {
	t.messages++
	t.bytes += bytes
}

// A census describes the messages of a plan.
type census struct {
	busiest                     tally // the most that a rank sends, or receives
	acrossCaches, acrossSockets tally // of all ranks; what crosses sockets also crosses caches
}

// takeCensus counts one message per chunk of a call with the given layout.
func takeCensus(sch *schedule.Schedule, layout schedule.Layout, places []schedule.Place) census {
	layout.Chunks = sch.Chunks
	layout.Division = sch.Division

	var c census
	sent := make([]tally, sch.Ranks)
	received := make([]tally, sch.Ranks)
	for rank := range sch.Ranks {
		for _, s := range sch.Steps(rank) {
			for chunk := s.Lo; s.Op == schedule.Send && chunk < s.Hi; chunk++ {
				bytes := layout.Len(chunk)
				sent[rank].add(bytes)
				received[s.Peer].add(bytes)
				if places[rank] != places[s.Peer] {
					c.acrossCaches.add(bytes)
				}
				if places[rank].Socket != places[s.Peer].Socket {
					c.acrossSockets.add(bytes)
				}
			}
		}
	}

	for _, t := range slices.Concat(sent, received) {
		c.busiest.messages = max(c.busiest.messages, t.messages)
		c.busiest.bytes = max(c.busiest.bytes, t.bytes)
	}
	return c
}

// format gives the bytes as multiples of n.
func (c census) format(n int) string {
	format := func(t tally) string { return fmt.Sprintf("%4d %8.2f n", t.messages, float64(t.bytes)/float64(n)) }
	return fmt.Sprintf("busiest rank %s, across caches %s, across sockets %s",
		format(c.busiest), format(c.acrossCaches), format(c.acrossSockets))
}

// TestLargeHost counts the messages and bytes of the default plans, and of those that ignore the caches.
func TestLargeHost(t *testing.T) {
	const small, large = 1 << 10, 16 << 20
	for _, tt := range []struct {
		collective schedule.Collective
		bytes      int
		ungrouped  string // has the steps of the direct algorithm
		sizes      []int

		// Limits for the busiest rank, which are the same for every number of ranks. Bytes are multiples of n.
		messages int
		load     float64
		// Limit for the bytes between caches, as a multiple of n per cache.
		crossing int
	}{
		{schedule.AllReduce, small, "flat", []int{32, 64, 128}, 15, 15, 7},
		{schedule.AllReduce, large, "pairwise", []int{32, 64}, 36, 2.25, 2},
		{schedule.Reduce, small, "flat", []int{32, 64}, 14, 14, 1},
		{schedule.Reduce, large, "pairwise", []int{32, 64}, 36, 2.25, 2},
		{schedule.Broadcast, small, "flat", []int{32, 64}, 14, 14, 1},
		{schedule.Broadcast, large, "flat", []int{32, 64}, 14, 14, 1},
		// Each block is a message, so only those between the caches become fewer.
		{schedule.AllGather, large, "flat", []int{32, 64}, 63, 1, 1},
		{schedule.ReduceScatter, large, "flat", []int{32, 64}, 63, 1, 1},
	} {
		for _, ranks := range tt.sizes {
			t.Run(fmt.Sprintf("%v/%d bytes/%d ranks", tt.collective, tt.bytes, ranks), func(t *testing.T) {
				cfg := largeHost(ranks)
				call := callOfSize(tt.collective, f32, ranks, tt.bytes)
				call.Root = 9
				compiled := mustCompile(t, New(cfg), call)
				layout := compiled.Job.Layout

				ungrouped, err := schedule.Lookup(tt.collective, tt.ungrouped, schedule.Shape{Ranks: ranks, Root: call.Root})
				require.NoError(t, err)
				before := takeCensus(ungrouped, layout, cfg.Query.Places)
				after := takeCensus(compiled.Job.Program.Schedule, layout, cfg.Query.Places)
				t.Logf("%-14s %s", tt.ungrouped, before.format(tt.bytes))
				t.Logf("%-14s %s", compiled.Choice.Algorithm, after.format(tt.bytes))

				caches := ranks / 8
				assert.LessOrEqual(t, after.busiest.messages, tt.messages)
				assert.LessOrEqual(t, float64(after.busiest.bytes), tt.load*float64(tt.bytes))
				assert.LessOrEqual(t, after.acrossCaches.bytes, tt.crossing*caches*tt.bytes)
				assert.LessOrEqual(t, after.acrossSockets.messages, 2)
				assert.LessOrEqual(t, 6*after.acrossCaches.bytes, before.acrossCaches.bytes)
				assert.LessOrEqual(t, 6*after.acrossCaches.messages, before.acrossCaches.messages)
			})
		}
	}
}

// TestLargeCallsCrossSocketsOnce checks the default plans for 128 ranks, whose sockets count as hosts.
func TestLargeCallsCrossSocketsOnce(t *testing.T) {
	const ranks, bytes = 128, 16 << 20
	cfg := largeHost(ranks)
	p := New(cfg)
	for c, directions := range map[schedule.Collective]int{
		schedule.AllReduce:     2,
		schedule.Reduce:        1,
		schedule.Broadcast:     1,
		schedule.AllGather:     1,
		schedule.ReduceScatter: 1,
	} {
		compiled := mustCompile(t, p, callOfSize(c, f32, ranks, bytes))
		counted := takeCensus(compiled.Job.Program.Schedule, compiled.Job.Layout, cfg.Query.Places)
		t.Logf("%-13v %-14s %s", c, compiled.Choice.Algorithm, counted.format(bytes))
		assert.Equal(t, directions*bytes, counted.acrossSockets.bytes, "%v: %s", c, compiled.Choice.Reason)
	}
}

// TestGroupingIsSelective checks the calls and groups that keep the direct algorithm.
func TestGroupingIsSelective(t *testing.T) {
	first := reduce.Func("first", false, func(in, inout []float32) { copy(inout, in) })
	for name, tt := range map[string]struct {
		ranks  int
		change func(*Config, *Call)
		want   string
	}{
		"default":         {32, func(*Config, *Call) {}, tuner.DirectTree},
		"few ranks":       {15, func(*Config, *Call) {}, tuner.Direct},
		"too few CPUs":    {32, func(c *Config, _ *Call) { c.Profile.Cores = 31 }, tuner.Direct},
		"GPUs":            {32, func(c *Config, _ *Call) { c.Query.GPUs = true }, tuner.Direct},
		"rank order":      {32, func(c *Config, _ *Call) { c.Query.RankOrder = true }, tuner.Direct},
		"non-commutative": {32, func(_ *Config, c *Call) { c.Op = first }, tuner.Direct},
		"prescaled":       {32, func(_ *Config, c *Call) { c.Op = reduce.Sum.Prescale(2) }, tuner.Direct},
		"half type":       {32, func(_ *Config, c *Call) { c.Type = f16 }, tuner.Direct},
		"barrier in rank order": {32, func(cfg *Config, c *Call) {
			cfg.Query.RankOrder = true
			c.Caller = wire.Barrier
		}, tuner.DirectTree},
	} {
		cfg := largeHost(tt.ranks)
		call := callOfSize(schedule.AllReduce, f32, tt.ranks, 64)
		tt.change(&cfg, &call)
		assert.Equal(t, tt.want, mustCompile(t, New(cfg), call).Choice.Algorithm, name)
	}
}

// TestMessagesPerPair checks that the tuner rejects the plans that would overrun a pair of local ranks.
func TestMessagesPerPair(t *testing.T) {
	for ranks := 16; ranks <= 64; ranks += 3 {
		for _, coresPerCache := range []int{2, 4, 6, 8} {
			cfg := largeHost(ranks)
			cfg.Query.Places = plantest.Places(ranks, 4, coresPerCache)
			compiled := mustCompile(t, New(cfg), callOfSize(schedule.AllGather, f32, ranks, 1<<20))
			most := plantest.MostMessagesPerPair(compiled.Job.Program.Schedule.Plan())
			assert.LessOrEqual(t, most, 16, "%s on %d ranks, %d per cache", compiled.Choice.Algorithm, ranks, coresPerCache)
		}
	}
}
