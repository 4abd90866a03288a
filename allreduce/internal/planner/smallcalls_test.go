package planner

import (
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// sequenceOf returns the program whose sequence rank runs for compiled.
func sequenceOf(t *testing.T, compiled *CompiledCall, rank int) *program.Program {
	sched := compiled.Job.Program.Schedule
	if compiled.Choice.Bruck {
		return program.CompileBruck(sched, rank)
	}
	p, err := program.Compile(sched, rank)
	require.NoError(t, err)
	return p
}

// smallTraffic is like traffic for a call that runs as a sequence, all of whose messages have the wire datatype.
func smallTraffic(t *testing.T, compiled *CompiledCall, domainOf []int) (sent, received int) {
	layout := &compiled.Job.OnWire().Layout
	out := make([]int, len(domainOf))
	in := make([]int, len(domainOf))
	for rank, from := range domainOf {
		p := sequenceOf(t, compiled, rank)
		local := p.Schedule.LocalRanks(rank)
		for _, s := range p.Sequence.Steps {
			for _, m := range s.Messages {
				if to := domainOf[m.Peer]; to != from && !slices.Contains(local, m.Peer) {
					out[from] += layout.Len(p.Chunks[s.Chunk])
					in[to] += layout.Len(p.Chunks[s.Chunk])
				}
			}
		}
	}
	return slices.Max(out), slices.Max(in)
}

// TestTunerCountsMatchSmallCalls is like TestTunerCountsMatchPlans for the calls that run as sequences.
func TestTunerCountsMatchSmallCalls(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	checked := map[string]bool{}
	for i := range 12 {
		cfg, rackOf := randomCluster(rnd, i%2 == 0)
		if i == 0 { // a power of two, on which flat uses a Bruck allgather, with shared memory
			rackOf = []int{0, 0, 0, 1, 1, 1, 1, 1}
			cfg = placed([]int{0, 0, 1, 2, 2, 2, 3, 3}, rackOf)
			cfg.Query.NICs = tuner.Rails(cfg.Query.Hosts, 2, 0)
		}
		cfg.Query.Shared = cfg.Query.Shared && i%3 < 2
		ranks := cfg.Query.Ranks

		p := New(cfg)
		for _, collective := range schedule.Collectives() {
			for _, algorithm := range tuner.Algorithms() {
				p.cfg.Algorithms = tuner.Selection{collective: algorithm}
				clear(p.templates) // they hold the previous algorithm

				for _, op := range []reduce.Op{reduce.Max, reduce.Sum, reduce.Sum.Prescale(2)} {
					call := callOfSize(collective, f16, ranks, 48*ranks) // divides into any plan's chunks
					call.Op = op
					call.Root = rnd.IntN(ranks)
					if checkSmallCounts(t, p, &call, rackOf) {
						checked[algorithm] = true
					}
				}
			}
		}
	}

	inOrder := []string{tuner.Flat, tuner.Binomial, tuner.RecursiveDoubling, tuner.Bruck, tuner.RecursiveHalving}
	for _, algorithm := range inOrder {
		assert.True(t, checked[algorithm], algorithm)
	}
}

// checkSmallCounts is like checkTunerCounts, and reports whether call runs as a sequence.
func checkSmallCounts(t *testing.T, p *Planner, call *Call, rackOf []int) bool {
	compiled, err := compile(p, *call)
	if err != nil {
		require.ErrorIs(t, err, transport.ErrNotSupported)
		return false
	}
	if compiled.Job.Program.Sequence == nil {
		return false
	}

	q := exactQuery(p, call, compiled)
	algorithm := compiled.Choice.Algorithm
	for level, domainOf := range [][]int{nicsOf(&q), rackOf} {
		sent, received := smallTraffic(t, compiled, domainOf)
		assert.InDelta(t, max(sent, received), q.Network.Traffic(&q, algorithm, level), 0,
			"%v %s %v, root %d, domains %v", call.Collective, algorithm, call.Op, call.Root, domainOf)
	}
	return true
}

// TestSmallBlocksAreNotReplicated checks that a rank sends little more than its input in a small AllToAll or
// ReduceScatter, and has few peers if the group is large.
func TestSmallBlocksAreNotReplicated(t *testing.T) {
	for _, s := range []shape{{4, 1}, {16, 1}, {33, 1}, {64, 1}, {8, 8}, {32, 8}} {
		ranks := s.ranks()
		rounds := bits.Len(uint(ranks - 1))
		for c, limit := range map[schedule.Collective]int{schedule.ReduceScatter: 1, schedule.AllToAll: (rounds + 1) / 2} {
			compiled := mustCompile(t, New(cluster(s.hosts, s.localSize)), callOfSize(c, f32, ranks, 4*ranks))
			sequence := compiled.Job.Program.Sequence
			require.NotNil(t, sequence, "%v on %v: %s", c, s, compiled.Choice.Reason)

			blocks := 0
			for _, step := range sequence.Steps {
				blocks += len(step.Messages)
			}
			assert.LessOrEqual(t, blocks, limit*ranks, "%v on %v: %s", c, s, compiled.Choice.Reason)
			if ranks > program.MaxMeshRanks {
				assert.LessOrEqual(t, len(sequence.Peers), 2*rounds, "%v on %v: %s", c, s, compiled.Choice.Reason)
			}
		}
	}
}
