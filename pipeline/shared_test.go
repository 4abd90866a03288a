package pipeline_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// fakeCMA emulates cross-memory attach.
type fakeCMA struct {
	mu      sync.Mutex
	private map[uintptr][]byte // by address of the first byte
	copied  int
}

// hidingSharedMemory can make its rank's buffers appear non-shared.
type hidingSharedMemory struct {
	transport.SharedMemory
	hide   bool
	kernel *fakeCMA
}

func (s hidingSharedMemory) Address(r transport.MemoryRegion, off int) (transport.Address, bool) {
	if s.hide {
		return transport.Address{}, false
	}
	return s.SharedMemory.Address(r, off)
}

func (s hidingSharedMemory) ReadCMA(dst []byte, peer int, from uintptr) error {
	s.kernel.mu.Lock()
	defer s.kernel.mu.Unlock()
	for at, b := range s.kernel.private {
		if from >= at && from+uintptr(len(dst)) <= at+uintptr(len(b)) {
			s.kernel.copied += copy(dst, b[from-at:])
			return nil
		}
	}
	return errors.New("address is not mapped")
}

// A localGroup is a set of in-process ranks that communicate through shared memory.
type localGroup struct {
	t       *testing.T
	ranks   int
	trs     []transport.Transport
	runners []*pipeline.Runner
	kernel  *fakeCMA
	cma     bool
}

func newLocalGroup(t *testing.T, ranks int, hide func(rank int) bool, cma bool, cfg pipeline.Config) *localGroup {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	n := inproc.NewNetwork(inproc.Config{})
	g := &localGroup{t: t, ranks: ranks, trs: make([]transport.Transport, ranks), runners: make([]*pipeline.Runner, ranks),
		kernel: &fakeCMA{private: map[uintptr][]byte{}}, cma: cma}
	local, all := map[int]string{}, []int{}
	for rank := range ranks {
		local[rank], all = "", append(all, rank)
	}
	var wg sync.WaitGroup
	pools := make([]*mem.Pool, ranks)
	for rank := range ranks {
		tr, err := n.Open(ctx, transport.Identity{Job: 1, Rank: rank, WorldSize: ranks})
		require.NoError(t, err)
		g.trs[rank], pools[rank] = tr, mem.NewPool(mem.PoolConfig{})
		wg.Go(func() {
			shm := tr.(transport.SharedMemory)
			if err := shm.Map(ctx, local, cfg.SegmentSize()); err != nil {
				t.Error(err)
				return
			}
			local := &intranode.LocalGroup{SharedMemory: hidingSharedMemory{shm, hide(rank), g.kernel}, Ranks: all, Rank: rank, CMA: cma}
			g.runners[rank], err = pipeline.New(tr, nil, local, pools[rank], cfg)
			assert.NoError(t, err)
		})
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
	t.Cleanup(func() {
		for rank := range g.trs {
			g.trs[rank].Close()
			assert.NoError(t, errors.Join(g.runners[rank].Close(), pools[rank].Close()))
		}
	})
	return g
}

// directPlans returns the shared-memory plan for c and its variant that never writes to peers.
func directPlans(c schedule.Collective, n, root int) (push, pull schedule.Plan) {
	switch c {
	case schedule.ReduceScatter:
		push = planOf(schedule.ReduceScatter, "direct", n)
	case schedule.AllGather:
		push = planOf(schedule.AllGather, "direct", n)
	case schedule.Broadcast:
		push = rootedPlan(schedule.Broadcast, "direct", n, root)
	default:
		return planOf(schedule.AllReduce, "direct", n), planOf(schedule.AllReduce, "direct-pull", n)
	}
	return push, push
}

// bufferLengths returns the source and result lengths in elements.
func bufferLengths(c schedule.Collective, ranks, count int) (src, dst int) {
	switch c {
	case schedule.ReduceScatter:
		return count * ranks, count
	case schedule.AllGather:
		return count, count * ranks
	}
	return count, count
}

// run executes a collective repeatedly on fresh data and compares each result with a sequential
// reference.
func (g *localGroup) run(c schedule.Collective, root, count, times int, inPlace bool) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), 30*time.Second)
	defer cancel()
	push, pull := directPlans(c, g.ranks, root)
	nsrc, ndst := bufferLengths(c, g.ranks, count)
	var wg sync.WaitGroup
	for rank := range g.ranks {
		wg.Go(func() {
			if err := g.runRank(ctx, rank, push, pull, nsrc, ndst, count, times, inPlace); err != nil {
				g.t.Errorf("P=%d %v count %d in place %t rank %d: %v", g.ranks, c, count, inPlace, rank, err)
				cancel()
			}
		})
	}
	wg.Wait()
	if g.t.Failed() {
		g.t.FailNow()
	}
}

func (g *localGroup) runRank(
	ctx context.Context, rank int, push, pull schedule.Plan, nsrc, ndst, count, times int,
	inPlace bool,
) error {
	c := push.Collective
	p1, err1 := program.Compile(push.Schedule(), rank)
	p2, err2 := program.Compile(pull.Schedule(), rank)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	src, dst := make([]float32, nsrc), make([]float32, ndst)
	if inPlace {
		switch c {
		case schedule.ReduceScatter:
			dst = src[rank*count:][:count]
		case schedule.AllGather:
			src = dst[rank*count:][:count]
		default:
			src = dst
		}
	}
	g.expose(src, dst)
	s, err1 := g.trs[rank].Register(mem.Of(src))
	d, err2 := g.trs[rank].Register(mem.Of(dst))
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	defer d.Close()
	defer s.Close()
	reducer, _ := reduce.Sum.Reducer(reduce.Float32)
	for i := range times {
		copy(src, reducetest.Noise(rank*1000+i, nsrc))
		j := newJob(p1, reducer, count, s, d)
		j.Pull, j.Seq, j.Source.Shared, j.Result.Shared = p2, uint32(i), s, d
		j.Prepare(pipeline.MaxEagerSize)
		j.Fingerprint[0] = byte(i)
		if err := g.runners[rank].Run(ctx, j); err != nil {
			return fmt.Errorf("run %d: %w", i, err)
		}
		if want := expected(c, g.ranks, rank, push.Root, count, i); !reducetest.SameBits(dst, want) {
			for k := range want {
				if dst[k] != want[k] {
					return fmt.Errorf("run %d: element %d is %g, want %g", i, k, dst[k], want[k])
				}
			}
		}
	}
	return nil
}

// expose makes buffers readable through the fake CMA.
func (g *localGroup) expose(buffers ...[]float32) {
	g.kernel.mu.Lock()
	defer g.kernel.mu.Unlock()
	for _, b := range buffers {
		if m := mem.Of(b); m.Len() > len(g.kernel.private[m.Address()]) {
			g.kernel.private[m.Address()] = m.Bytes()
		}
	}
}

// expected returns the reference result of iteration i on rank.
func expected(c schedule.Collective, ranks, rank, root, count, i int) []float32 {
	nsrc, ndst := bufferLengths(c, ranks, count)
	data := make([][]float32, ranks)
	for r := range data {
		data[r] = reducetest.Noise(r*1000+i, nsrc)
	}
	want := make([]float32, ndst)
	switch c {
	case schedule.AllGather:
		for r := range data {
			copy(want[r*count:], data[r])
		}
	case schedule.Broadcast:
		copy(want, data[root])
	default:
		skip := 0
		if c == schedule.ReduceScatter {
			skip = rank * count
		}
		for k := range want {
			want[k] = data[0][skip+k]
			for r := 1; r < ranks; r++ {
				want[k] += data[r][skip+k]
			}
		}
	}
	return want
}

// TestShared checks for bit-exact, rank-ordered results with every mix of shared and non-shared
// buffers.
func TestShared(t *testing.T) {
	leak.Check(t)
	mixes := map[string]struct {
		hide     func(rank int) bool
		strategy intranode.CopyStrategy
	}{
		"shared":     {func(int) bool { return false }, intranode.LargeBlocks},
		"non-shared": {func(int) bool { return true }, intranode.LargeBlocks},
		"mixed":      {func(rank int) bool { return rank%2 == 0 }, intranode.SmallBlocks},
		"cma":        {func(int) bool { return true }, intranode.CMA},
		"mixed-cma":  {func(rank int) bool { return rank == 1 }, intranode.CMA},
		"auto":       {func(int) bool { return true }, intranode.Auto},
	}
	for name, mix := range mixes {
		for _, ranks := range []int{1, 2, 3, 5} {
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				cfg := pipeline.Config{StagingBlock: 4096, CopyStrategy: mix.strategy}
				g := newLocalGroup(t, ranks, mix.hide, mix.strategy == intranode.CMA || mix.strategy == intranode.Auto, cfg)
				for _, c := range []schedule.Collective{
					schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather, schedule.Broadcast,
				} {
					for _, count := range []int{0, 1, 5, 13, 1000, 1025, 4099, 20011} {
						if testing.Short() && count > 5000 && ranks != 2 {
							continue
						}
						g.run(c, ranks-1, count, 3, true)
						g.run(c, 0, count, 3, false)
					}
				}
				if mix.strategy == intranode.CMA && ranks > 2 && g.kernel.copied == 0 {
					t.Error("CMA was not used")
				}
			})
		}
	}
}
