package pipeline_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// A testGroup is a set of in-process ranks that use Runners directly.
type testGroup struct {
	t            *testing.T
	trs          []transport.Transport
	runners      []*pipeline.Runner
	pools        []*mem.Pool
	connectors   []*connector
	unregistered bool // do not register buffers
}

// newTestGroup returns a group with the connections that plan needs.
func newTestGroup(
	t *testing.T, plan schedule.Plan, cfg pipeline.Config, lanes int,
	wrap func(transport.Transport) transport.Transport,
) *testGroup {
	t.Helper()
	g := newUnconnectedGroup(t, plan.Ranks, cfg, lanes, wrap)
	var all sync.WaitGroup
	for rank := range plan.Ranks {
		all.Go(func() {
			p, err := program.Compile(plan.Schedule(), rank)
			if assert.NoError(t, err) {
				assert.NoError(t, g.runners[rank].Connect(t.Context(), p.Peers))
			}
		})
	}
	all.Wait()
	return g
}

// newUnconnectedGroup returns a group that connects on demand.
func newUnconnectedGroup(
	t *testing.T, ranks int, cfg pipeline.Config, lanes int,
	wrap func(transport.Transport) transport.Transport,
) *testGroup {
	t.Helper()
	n := inproc.NewNetwork(inproc.Config{})
	g := &testGroup{t: t}
	var addrs []string
	for rank := range ranks {
		tr, err := n.Open(t.Context(), transport.Identity{Job: 1, Rank: rank, WorldSize: ranks})
		require.NoError(t, err)
		if wrap != nil {
			tr = wrap(tr)
		}
		l, err := tr.Listen(t.Context())
		require.NoError(t, err)
		addrs = append(addrs, l.Addr())
		g.trs, g.pools = append(g.trs, tr), append(g.pools, mem.NewPool(mem.PoolConfig{}))
		c := &connector{tr: tr, l: l, rank: rank, lanes: lanes, addrs: &addrs, accepted: map[transport.Peer]transport.Conn{}}
		g.connectors = append(g.connectors, c)
		cfg.Rank = rank
		run, err := pipeline.New(tr, c.connect, nil, g.pools[rank], cfg)
		require.NoError(t, err)
		g.runners = append(g.runners, run)
	}
	t.Cleanup(func() {
		for rank := range g.trs {
			g.trs[rank].Close()
			g.runners[rank].Drain()
			assert.NoError(t, g.runners[rank].Close())
			assert.NoError(t, g.pools[rank].Close())
		}
	})
	return g
}

// run executes one float32 collective on all ranks; src[r] and dst[r] are rank
// r's buffers.
func (g *testGroup) run(plan schedule.Plan, op reduce.Op, count int, dst, src [][]float32, inPlace bool) []error {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), 20*time.Second)
	defer cancel()
	errs := make([]error, plan.Ranks)
	var wg sync.WaitGroup
	for rank := range plan.Ranks {
		wg.Go(func() {
			p, err1 := program.Compile(plan.Schedule(), rank)
			reducer, err2 := op.Reducer(reduce.Float32)
			if err := errors.Join(err1, err2); err != nil {
				errs[rank] = err
				return
			}
			s, err1 := g.region(rank, src[rank])
			d, err2 := g.region(rank, dst[rank])
			if err := errors.Join(err1, err2); err != nil {
				errs[rank] = err
				return
			}
			errs[rank] = g.runners[rank].Run(ctx, newJob(p, reducer, count, s, d))
			if errs[rank] == nil {
				errs[rank] = errors.Join(s.Close(), d.Close())
			}
		})
	}
	wg.Wait()
	return errs
}

// newJob returns a float32 job.
func newJob(p *program.Program, reducer *reduce.Reducer, count int, src, dst transport.MemoryRegion) *pipeline.Job {
	j := &pipeline.Job{
		Program: p, Layout: p.Schedule.Layout(4, count), Seq: 1, Reducer: reducer,
		Source: job.Buffer{Region: src}, Result: job.Buffer{Region: dst},
	}
	if !p.Schedule.Collective.Reduces() {
		j.Reducer = nil
	}
	j.Prepare(pipeline.MaxEagerSize)
	return j
}

func (g *testGroup) region(rank int, x []float32) (transport.MemoryRegion, error) {
	if g.unregistered {
		return &staging.Unregistered{M: mem.Of(x)}, nil
	}
	return g.trs[rank].Register(mem.Of(x))
}

// chunkBounds computes the bounds of AllReduce chunk c independently of the code under test.
func chunkBounds(count, chunks, c int) (lo, hi int) {
	for i := 0; i <= c; i++ {
		lo = hi
		hi = lo + count/chunks
		if i < count%chunks {
			hi++
		}
	}
	return lo, hi
}

// ringSum sums in ring order: chunk c starts at rank c+1 and ends at rank c.
func ringSum(src [][]float32, count int) []float32 {
	p := len(src)
	out := make([]float32, count)
	for c := range p {
		lo, hi := chunkBounds(count, p, c)
		for i := lo; i < hi; i++ {
			acc := src[(c+1)%p][i]
			for k := 2; k <= p; k++ {
				acc += src[(c+k)%p][i]
			}
			out[i] = acc
		}
	}
	return out
}

func buffers(p, n int) [][]float32 {
	b := make([][]float32, p)
	for r := range b {
		b[r] = make([]float32, n)
	}
	return b
}

func sources(p, n int) [][]float32 {
	b := make([][]float32, p)
	for r := range b {
		b[r] = reducetest.Noise(r, n)
	}
	return b
}

func noErrors(t *testing.T, errs []error) {
	t.Helper()
	for rank, err := range errs {
		require.NoError(t, err, "rank %d", rank)
	}
}

// TestAllReduceBits checks that results are bit-identical for every sub-chunk size, depth and lane
// count, both in place and out of place.
func TestAllReduceBits(t *testing.T) {
	for _, p := range []int{1, 2, 3, 4, 5, 8} {
		testBits(t, planOf(schedule.AllReduce, "ring", p), ringSum)
		testBits(t, planOf(schedule.AllReduce, "chain", p), rankSum)
		testBits(t, planOf(schedule.AllReduce, "pairwise", p), rankSum)
		testBits(t, planOf(schedule.AllReduce, "flat", p), rankSum)
	}
}

// rankSum sums in rank order.
func rankSum(src [][]float32, count int) []float32 {
	out := slices.Clone(src[0])
	for _, x := range src[1:] {
		for i := range out {
			out[i] += x[i]
		}
	}
	return out
}

func testBits(t *testing.T, plan schedule.Plan, sum func(src [][]float32, count int) []float32) {
	leak.Check(t)
	p := plan.Ranks
	wants := map[int][]float32{}
	for _, count := range []int{0, 1, p - 1, p, p + 1, 127, 1000, 40001} {
		wants[count] = sum(sources(p, count), count)
	}
	for _, cfg := range []pipeline.Config{{}, {SubChunk: 64, Depth: 1}, {SubChunk: 100, Depth: 3}, {SubChunk: 4096, Depth: 32}} {
		for lanes := 1; lanes <= 3; lanes += 2 {
			name := fmt.Sprintf("%s/P=%d/sub=%d/depth=%d/lanes=%d", plan.Name, p, cfg.SubChunk, cfg.Depth, lanes)
			t.Run(name, func(t *testing.T) {
				g := newTestGroup(t, plan, cfg, lanes, nil)
				for count, want := range wants {
					if cfg.SubChunk > 0 && count > 100*cfg.SubChunk && p != 2 {
						continue // two ranks suffice to cover thousands of sub-chunks
					}
					src, dst := sources(p, count), buffers(p, count)
					noErrors(t, g.run(plan, reduce.Sum, count, dst, src, false))
					for rank := range dst {
						if !reducetest.SameBits(src[rank], reducetest.Noise(rank, count)) {
							t.Fatalf("count %d: rank %d: source was modified", count, rank)
						}
						if !reducetest.SameBits(dst[rank], want) {
							t.Fatalf("count %d: rank %d: wrong out-of-place sum", count, rank)
						}
					}
					noErrors(t, g.run(plan, reduce.Sum, count, src, src, true))
					for rank := range src {
						if !reducetest.SameBits(src[rank], want) {
							t.Fatalf("count %d: rank %d: wrong in-place sum", count, rank)
						}
					}
				}
			})
		}
	}
}

func TestReduceScatter(t *testing.T) {
	leak.Check(t)
	for _, p := range []int{1, 2, 3, 4, 7} {
		testReduceScatter(t, planOf(schedule.ReduceScatter, "ring", p), ringSum)
		testReduceScatter(t, planOf(schedule.ReduceScatter, "chain", p), rankSum)
		testReduceScatter(t, planOf(schedule.ReduceScatter, "pairwise", p), rankSum)
	}
}

func testReduceScatter(t *testing.T, plan schedule.Plan, sum func(src [][]float32, count int) []float32) {
	t.Helper()
	p := plan.Ranks
	g := newTestGroup(t, plan, pipeline.Config{SubChunk: 128, Depth: 2}, 2, nil)
	for _, count := range []int{0, 1, 33, 5000} {
		src, dst := sources(p, p*count), buffers(p, count)
		want := sum(src, p*count)
		noErrors(t, g.run(plan, reduce.Sum, count, dst, src, false))
		for rank := range dst {
			if !reducetest.SameBits(dst[rank], want[rank*count:][:count]) {
				t.Fatalf("%s P=%d count %d: rank %d: wrong block of the sum", plan.Name, p, count, rank)
			}
			if !reducetest.SameBits(src[rank], reducetest.Noise(rank, p*count)) {
				t.Fatalf("%s P=%d count %d: rank %d: source was modified", plan.Name, p, count, rank)
			}
		}
	}
}

func TestAllGather(t *testing.T) {
	leak.Check(t)
	for _, p := range []int{1, 2, 3, 4, 7} {
		plan := planOf(schedule.AllGather, "ring", p)
		g := newTestGroup(t, plan, pipeline.Config{SubChunk: 128, Depth: 2}, 2, nil)
		for _, count := range []int{0, 1, 33, 5000} {
			src, dst := sources(p, count), buffers(p, p*count)
			noErrors(t, g.run(plan, reduce.Sum, count, dst, src, false))
			for rank := range dst {
				if !reducetest.SameBits(dst[rank], slices.Concat(src...)) {
					t.Fatalf("P=%d count %d: rank %d: wrong result", p, count, rank)
				}
			}
		}
	}
}

// TestChain uses the non-commutative operator a ∘ b = 2a + b to check the operand order.
func TestChain(t *testing.T) {
	leak.Check(t)
	op := reduce.Func("shift", false, func(in, inout []float32) {
		for i := range inout {
			inout[i] = in[i]*2 + inout[i]
		}
	})
	for _, p := range []int{1, 2, 3, 5} {
		plan := planOf(schedule.AllReduce, "chain", p)
		g := newTestGroup(t, plan, pipeline.Config{SubChunk: 256}, 1, nil)
		for _, count := range []int{1, 7, 3000} {
			src, dst := sources(p, count), buffers(p, count)
			want := slices.Clone(src[0])
			for rank := 1; rank < p; rank++ {
				for i := range want {
					want[i] = want[i]*2 + src[rank][i]
				}
			}
			noErrors(t, g.run(plan, op, count, dst, src, false))
			for rank := range dst {
				if !reducetest.SameBits(dst[rank], want) {
					t.Fatalf("P=%d count %d: rank %d is not in rank order", p, count, rank)
				}
			}
		}
	}
}

// TestFaultyTransport checks that delayed completions, full queues and spurious wakeups do not
// change results.
func TestFaultyTransport(t *testing.T) {
	leak.Check(t)
	faulty := func(tr transport.Transport) transport.Transport {
		return transporttest.Faulty(tr, transporttest.Faults{
			HoldPolls: 3, OneAtATime: true, SpuriousWaitEvery: 2, QueueFullEvery: 5,
		})
	}
	for _, p := range []int{2, 5, 9} {
		for _, depth := range []int{1, 4} {
			const count = 3000
			for _, plan := range []schedule.Plan{planOf(schedule.AllReduce, "ring", p), planOf(schedule.ReduceScatter, "ring", p)} {
				g := newTestGroup(t, plan, pipeline.Config{SubChunk: 64, Depth: depth, RegisterThreshold: 64}, 2, faulty)
				g.unregistered = depth > 1 // the short last piece is copied, not registered
				n, out := count, count
				if plan.Collective == schedule.ReduceScatter {
					n = p * count
				}
				src, dst := sources(p, n), buffers(p, out)
				want := ringSum(src, n)
				noErrors(t, g.run(plan, reduce.Sum, count, dst, src, false))
				for rank := range dst {
					mine := want
					if plan.Collective == schedule.ReduceScatter {
						mine = want[rank*count:][:count]
					}
					if !reducetest.SameBits(dst[rank], mine) {
						t.Fatalf("P=%d depth %d %v: rank %d differs", p, depth, plan.Collective, rank)
					}
				}
			}
		}
	}
}

func TestAvgDividesOnce(t *testing.T) {
	plan := planOf(schedule.AllReduce, "ring", 3)
	g := newTestGroup(t, plan, pipeline.Config{SubChunk: 64}, 1, nil)
	src := sources(3, 1000)
	want := ringSum(src, 1000)
	for i := range want {
		want[i] /= 3
	}
	noErrors(t, g.run(plan, reduce.Avg, 1000, src, src, true))
	for rank := range src {
		if !reducetest.SameBits(src[rank], want) {
			t.Fatalf("rank %d: avg is not the ring's sum divided by 3", rank)
		}
	}
}

func TestAbortEndsRun(t *testing.T) {
	leak.Check(t)
	plan := planOf(schedule.AllReduce, "ring", 2)
	g := newTestGroup(t, plan, pipeline.Config{}, 1, nil)
	cause := errors.New("the cause")
	p, err := program.Compile(plan.Schedule(), 0)
	require.NoError(t, err)
	x, err := g.trs[0].Register(mem.Of(make([]float32, 10)))
	require.NoError(t, err)
	reducer, _ := reduce.Sum.Reducer(reduce.Float32)
	failed := make(chan error, 1)
	go func() { // rank 1 never calls Run
		failed <- g.runners[0].Run(t.Context(), newJob(p, reducer, 10, x, x))
	}()
	for g.runners[0].WaitingFor() != 1 {
		select {
		case err := <-failed:
			t.Fatalf("Run returned early: %v", err)
		default:
		}
	}
	g.runners[0].Abort(cause)
	require.ErrorIs(t, <-failed, cause, "Run")
}

// planOf returns the plan of the named algorithm for n ranks.
func planOf(c schedule.Collective, name string, n int) schedule.Plan {
	return rootedPlan(c, name, n, 0)
}

// rootedPlan is like planOf with the given root.
func rootedPlan(c schedule.Collective, name string, n, root int) schedule.Plan {
	s, err := schedule.Lookup(c, name, schedule.Shape{Ranks: n, Root: root})
	if err != nil {
		panic(err)
	}
	return s.Plan()
}

// TestSlotsReservedForStraggler checks that fast peers cannot take the slots that a slow peer
// needs.
func TestSlotsReservedForStraggler(t *testing.T) {
	for _, c := range []struct {
		plan         schedule.Plan
		depth, lanes int
	}{{planOf(schedule.AllReduce, "pairwise", 7), 2, 7}, {planOf(schedule.AllReduce, "halving-doubling", 16), 1, 1}} {
		t.Run(fmt.Sprintf("%s/P=%d/depth=%d/lanes=%d", c.plan.Name, c.plan.Ranks, c.depth, c.lanes), func(t *testing.T) {
			g := newTestGroup(t, c.plan, pipeline.Config{SubChunk: 64, Depth: c.depth}, c.lanes, nil)
			count := c.plan.Chunks * 16 * 40
			uneven := reduce.Func("sum", true, func(in, inout []float32) {
				if rand.IntN(500) == 0 {
					for start := time.Now(); time.Since(start) < 50*time.Microsecond; {
					}
				}
				for i := range inout {
					inout[i] += in[i]
				}
			})
			for range 8 {
				x := buffers(c.plan.Ranks, count)
				noErrors(t, g.run(c.plan, uneven, count, x, x, true))
			}
		})
	}
}
