package pipeline_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// budget is what may converge on a receiver of slowSwitch, in bytes.
const budget = 64 << 10

// slowSwitch returns a switch of 200 Mbit/s.
func slowSwitch() *virtualSwitch {
	return &virtualSwitch{bytesPerS: 25e6, delay: 100 * time.Microsecond}
}

func elapse(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // the clock is virtual
}

// A switchGroup is a set of ranks on a virtualSwitch. Its slices are indexed by rank.
type switchGroup struct {
	*virtualSwitch
	t           *testing.T
	runners     []*pipeline.Runner
	retransmits []int
	late        []time.Duration // before each run
	seq         uint64
}

// newSwitchGroup returns a group in which no rank has lost a packet.
func newSwitchGroup(t *testing.T, sw *virtualSwitch, ranks int, cfg pipeline.Config) *switchGroup {
	g := &switchGroup{virtualSwitch: sw, t: t, retransmits: make([]int, ranks), late: make([]time.Duration, ranks)}
	network := inproc.NewNetwork(inproc.Config{})
	for rank := range ranks {
		tr, err := network.Open(t.Context(), transport.Identity{Job: 1, Rank: rank, WorldSize: ranks})
		require.NoError(t, err)
		tr = sw.attach(tr)

		cfg.RoundTrip = 2 * sw.delay
		cfg.Retransmissions = func() int { return g.retransmits[rank] }
		pool := mempool.NewPool(mempool.PoolConfig{})
		r, err := pipeline.New(tr, sw.ports[rank].connect, nil, pool, cfg)
		require.NoError(t, err)
		require.NoError(t, r.Connect(t.Context(), slices.Delete(allRanks(ranks), rank, rank+1)))
		g.runners = append(g.runners, r)

		t.Cleanup(func() {
			elapse(time.Minute) // until the switch is empty
			tr.Close()
			r.Drain()
			assert.NoError(t, r.Close())
			assert.NoError(t, pool.Close())
		})
	}
	return g
}

func allRanks(n int) (ranks []int) {
	for rank := range n {
		ranks = append(ranks, rank)
	}
	return ranks
}

// losePackets makes every rank retransmit, and waits until they would notice.
func (g *switchGroup) losePackets() {
	for rank := range g.retransmits {
		g.retransmits[rank]++
	}
	elapse(time.Second)
}

// A switchCall is a collective with so many bytes in a block, or in a reduction.
type switchCall struct {
	collective schedule.Collective
	algorithm  string
	bytes      int
	root       int
}

// An outcome describes a run of a switchGroup.
type outcome struct {
	results  [][]float32     // by rank, of all calls
	times    []time.Duration // by rank
	peak     int             // the most bytes that were on their way to one rank
	messages int
}

func (o outcome) seconds() float64 { return slices.Max(o.times).Seconds() }

// run runs calls on all ranks. If there are several, the even ranks overlap them.
func (g *switchGroup) run(calls ...switchCall) outcome {
	ranks := len(g.runners)
	o := outcome{results: make([][]float32, ranks), times: make([]time.Duration, ranks)}
	ctx, cancel := context.WithTimeout(g.t.Context(), time.Hour)
	defer cancel()

	start := time.Now()
	var wg sync.WaitGroup
	for rank := range ranks {
		wg.Go(func() {
			elapse(g.late[rank])
			o.results[rank] = g.runRank(ctx, rank, calls)
			o.times[rank] = time.Since(start)
		})
	}
	wg.Wait()
	g.seq += uint64(len(calls))

	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range g.ports {
		o.peak = max(o.peak, p.peak)
		o.messages += p.messages
		p.peak = 0
		p.messages = 0
	}
	return o
}

func (g *switchGroup) runRank(ctx context.Context, rank int, calls []switchCall) (results []float32) {
	r := g.runners[rank]
	var jobs []*job.Job
	var dsts [][]float32
	for i, c := range calls {
		j, dst := g.newJob(rank, c)
		j.SetSeq(g.seq + uint64(i))
		jobs = append(jobs, j)
		dsts = append(dsts, dst)
	}

	overlaps := len(jobs) > 1 && rank%2 == 0
	next := 0 // to start
	for i, j := range jobs {
		for next = max(next, i); overlaps && next < len(jobs) && r.CanOverlap(jobs[next]); next++ {
			started, err := r.Start(jobs[next])
			assert.NoError(g.t, err)
			if !started {
				break
			}
		}
		if !assert.NoError(g.t, r.Run(ctx, j), "rank %d, %v", rank, calls[i]) {
			return nil
		}
	}
	return slices.Concat(dsts...)
}

func (g *switchGroup) newJob(rank int, c switchCall) (j *job.Job, dst []float32) {
	sched, err := schedule.Lookup(c.collective, c.algorithm, g.shape(c.root))
	assert.NoError(g.t, err)
	p, err := program.Compile(sched, rank)
	assert.NoError(g.t, err)
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	assert.NoError(g.t, err)

	const elem = 4
	layout := sched.Layout(elem, c.bytes/elem)
	src := reducetest.Noise(rank, layout.SourceLen(rank)/elem)
	dst = make([]float32, layout.ResultLen(rank)/elem)
	region := func(x []float32) transport.MemoryRegion {
		registered, err := g.ports[rank].Register(mem.Of(x))
		if err != nil {
			return &staging.Unregistered{M: mem.Of(x)}
		}
		return registered
	}

	j = newJob(p, reducer, c.bytes/elem, region(src), region(dst))
	j.Method = g.runners[rank].Selector().Select(j)
	return j, dst
}

// TestPacingLimitsIncast checks that a loss limits what converges on a receiver, and costs little time.
func TestPacingLimitsIncast(t *testing.T) {
	const ranks, fingerprints = 8, 1 << 10
	gather := switchCall{schedule.Gather, "flat", 256 << 10, 3}
	tests := []struct {
		calls []switchCall
		limit int
	}{
		{[]switchCall{gather}, budget},
		{[]switchCall{{schedule.Reduce, "flat", 256 << 10, 0}}, budget},
		{[]switchCall{{schedule.Reduce, "pairwise", 2 << 20, 0}}, 2 * budget},
		{[]switchCall{{schedule.Reduce, "ring", 2 << 20, 0}}, 512 << 10}, // the ring itself is not paced
		{[]switchCall{{schedule.AllToAll, "pairwise", 256 << 10, 0}}, 2 * budget},
		{slices.Repeat([]switchCall{gather}, 4), 2 * budget}, // the end of one call meets the start of the next
	}

	for _, test := range tests {
		t.Run(fmt.Sprint(test.calls[0], len(test.calls)), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newSwitchGroup(t, slowSwitch(), ranks, pipeline.Config{})
				free := g.run(test.calls...)
				g.losePackets()
				paced := g.run(test.calls...)

				assert.Greater(t, free.peak, 2*test.limit)
				assert.LessOrEqual(t, paced.peak, test.limit+fingerprints)
				assert.Less(t, paced.seconds(), 1.2*free.seconds())
				assert.True(t, slices.EqualFunc(free.results, paced.results, reducetest.SameBits))
			})
		})
	}
}

// TestPacingFillsOtherLinks checks that the budget grows to what a faster link needs, within one call.
func TestPacingFillsOtherLinks(t *testing.T) {
	switches := []*virtualSwitch{
		{bytesPerS: 3e9, delay: 50 * time.Microsecond},
		{bytesPerS: 1e9, delay: 500 * time.Microsecond},
		{bytesPerS: 60e6, delay: 900 * time.Microsecond},
	}
	for _, sw := range switches {
		synctest.Test(t, func(t *testing.T) {
			gather := switchCall{schedule.Gather, "flat", 1 << 20, 0}
			g := newSwitchGroup(t, sw, 5, pipeline.Config{})
			free := g.run(gather)

			g.losePackets()
			g.run(gather)
			assert.Less(t, g.run(gather).seconds(), 1.1*free.seconds(), "%v", sw.delay)
		})
	}
}

// TestPacingWithStragglers checks that a late sender delays no other, and that a late root does not raise its budget.
func TestPacingWithStragglers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gather := switchCall{schedule.Gather, "flat", 256 << 10, 0}
		g := newSwitchGroup(t, slowSwitch(), 8, pipeline.Config{})
		free := g.run(gather)
		g.losePackets()

		g.late[1] = time.Second
		o := g.run(gather)
		assert.Less(t, slices.Max(o.times[2:]).Seconds(), free.seconds())
		assert.Less(t, o.seconds(), 1+free.seconds()/6)

		g.late[0] = 2 * time.Second
		g.run(gather)
		clear(g.late)
		assert.Less(t, g.run(gather).peak, budget+1<<10)
	})
}

// TestWhenPacingApplies counts messages, of which pacing adds some.
func TestWhenPacingApplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ranks, window = 9, 8 << 10
		g := newSwitchGroup(t, slowSwitch(), ranks, pipeline.Config{})
		isPaced := func(c switchCall) bool { return g.run(c).messages > 2*(ranks-1) } // a fingerprint and a sub-chunk each

		gather := switchCall{schedule.Gather, "flat", window + 4, 0}
		assert.False(t, isPaced(gather), "before a loss")

		g.losePackets()
		assert.True(t, isPaced(gather))
		assert.False(t, isPaced(switchCall{schedule.Gather, "flat", window, 0}))
		assert.False(t, isPaced(switchCall{schedule.Scatter, "flat", 128 << 10, 0}))

		elapse(59 * time.Second)
		assert.True(t, isPaced(gather))
		elapse(time.Second)
		assert.False(t, isPaced(gather), "a minute after the loss")

		for delay, want := range map[time.Duration]bool{time.Millisecond - 1: true, time.Millisecond: false} {
			g = newSwitchGroup(t, &virtualSwitch{bytesPerS: 25e6, delay: delay}, ranks, pipeline.Config{})
			g.losePackets()
			assert.Equal(t, want, isPaced(switchCall{schedule.Gather, "flat", 128 << 10, 0}), "round trip %v", 2*delay)
		}
	})
}

// TestPacingSpreadsToPeers checks that all ranks of an AllToAll pace if one has lost a packet, and that they stop again.
func TestPacingSpreadsToPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		allToAll := switchCall{schedule.AllToAll, "pairwise", 128 << 10, 0}
		g := newSwitchGroup(t, slowSwitch(), 4, pipeline.Config{})
		g.retransmits[1]++
		g.run(allToAll)
		assert.Less(t, g.run(allToAll).peak, 2*budget+1<<10)

		for range 3 {
			elapse(40 * time.Second)
			g.run(allToAll)
		}
		assert.Greater(t, g.run(allToAll).peak, 3*allToAll.bytes)
	})
}

// TestRandomPacing runs overlapping calls while only some ranks pace. They must finish with the usual results.
func TestRandomPacing(t *testing.T) {
	seed := testenv.Seed(t)
	programs := uint64(20)
	if testing.Short() {
		programs = 3
	}
	for i := range programs {
		synctest.Test(t, func(t *testing.T) { checkRandomPacing(t, rand.New(rand.NewPCG(seed, i))) })
	}
}

func checkRandomPacing(t *testing.T, rng *rand.Rand) {
	kinds := []switchCall{
		{collective: schedule.Gather, algorithm: "flat"},
		{collective: schedule.Gather, algorithm: "binomial"},
		{collective: schedule.Reduce, algorithm: "flat"},
		{collective: schedule.Reduce, algorithm: "pairwise"},
		{collective: schedule.Reduce, algorithm: "ring"},
		{collective: schedule.Reduce, algorithm: "binomial"},
		{collective: schedule.AllToAll, algorithm: "pairwise"},
		{collective: schedule.Broadcast, algorithm: "flat"},
	}
	ranks := 3 + rng.IntN(4)
	calls := make([]switchCall, 6)
	for i := range calls {
		calls[i] = kinds[rng.IntN(len(kinds))]
		calls[i].bytes = 4 * rng.IntN(1<<(10+2*rng.IntN(5))/2)
		calls[i].root = rng.IntN(ranks)
	}

	cfg := pipeline.Config{SubChunk: 2000 << (2 * rng.IntN(4)), Depth: 1 + rng.IntN(3)}
	g := newSwitchGroup(t, slowSwitch(), ranks, cfg)
	want := g.run(calls...)

	elapse(time.Second)
	for rank := range ranks {
		g.retransmits[rank] = rng.IntN(4)
		g.late[rank] = time.Duration(rng.IntN(3)) * 5 * time.Millisecond
	}
	got := g.run(calls...)
	assert.True(t, slices.EqualFunc(want.results, got.results, reducetest.SameBits), "%v", calls)
}
