package pipeline_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// TestShared checks for bit-exact, rank-ordered results with every mix of shared and non-shared
// buffers.
func TestShared(t *testing.T) {
	sizes := []int{1, 2, 3, 5}
	if testing.Short() {
		sizes = []int{3}
	}

	leak.Check(t)
	mixes := map[string]struct {
		hide func(rank int) bool
		cma  bool
	}{
		"shared":     {hideNone, false},
		"non-shared": {hideAll, false},
		"mixed":      {func(rank int) bool { return rank%2 == 0 }, false},
		"cma":        {hideAll, true},
		"mixed-cma":  {func(rank int) bool { return rank == 1 }, true},
	}
	for name, mix := range mixes {
		for _, ranks := range sizes {
			t.Run(fmt.Sprintf("%s/P=%d", name, ranks), func(t *testing.T) {
				testShared(t, ranks, mix.hide, mix.cma)
			})
		}
	}
}

func testShared(t *testing.T, ranks int, hide func(rank int) bool, allowCMA bool) {
	g := newLocalGroup(t, ranks, hide, allowCMA, pipeline.Config{})

	// The last count has several windows, and is lent for cross-memory attach to two readers.
	for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.AllGather, schedule.Broadcast} {
		for _, count := range []int{0, 1, 5, 26, 27, 1000, 1025, 4099, 40011, 270001} {
			skipsLarge := ranks > 3 || c == schedule.ReduceScatter || testing.Short()
			if count > 100000 && skipsLarge {
				continue
			}
			g.run(localCall{collective: c, ranks: ranks, root: ranks - 1, count: count, inPlace: true})
			g.run(localCall{collective: c, ranks: ranks, root: 0, count: count})
		}
	}

	if allowCMA && ranks == 2 && g.cma.copied == 0 {
		t.Error("CMA was not used")
	}
}

// fakeCMA emulates cross-memory attach.
type fakeCMA struct {
	mu      sync.Mutex
	private map[uintptr][]byte // by address of the first byte
	copied  int                // bytes
}

// expose makes m readable, unless a longer buffer at the same address already is.
func (c *fakeCMA) expose(m mem.Memory) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if m.Len() > len(c.private[m.Address()]) {
		c.private[m.Address()] = m.Bytes()
	}
}

// read fills dst from the exposed memory at address.
func (c *fakeCMA) read(dst []byte, address uintptr) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for start, buffer := range c.private {
		end := start + uintptr(len(buffer))
		if address >= start && address+uintptr(len(dst)) <= end {
			c.copied += copy(dst, buffer[address-start:])
			return nil
		}
	}
	return errors.New("address is not mapped")
}

// hidingSharedMemory can make its rank's buffers appear non-shared.
type hidingSharedMemory struct {
	extension.SharedMemory
	hide bool
	cma  *fakeCMA
}

func (s hidingSharedMemory) Address(region transport.MemoryRegion, off int) (extension.Address, bool) {
	if s.hide {
		return extension.Address{}, false
	}
	return s.SharedMemory.Address(region, off)
}

func (s hidingSharedMemory) ReadCMA(dst []byte, _ int, address uintptr) error {
	return s.cma.read(dst, address)
}

func hideNone(int) bool { return false }
func hideAll(int) bool  { return true }

// A localGroup is a set of in-process ranks that communicate through shared memory.
type localGroup struct {
	t          *testing.T
	transports []transport.Transport
	runners    []*pipeline.Runner
	pools      []*mempool.Pool
	cma        *fakeCMA
}

// newLocalGroup returns a group in which hide selects the ranks whose buffers are not shared.
func newLocalGroup(t *testing.T, ranks int, hide func(rank int) bool, allowCMA bool, cfg pipeline.Config) *localGroup {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
	defer cancel()

	g := &localGroup{t: t, runners: make([]*pipeline.Runner, ranks), cma: &fakeCMA{private: map[uintptr][]byte{}}}
	network := inproc.NewNetwork(inproc.Config{})
	addrs := map[int]string{} // the in-process transport needs only the keys
	var allRanks []int
	for rank := range ranks {
		tr, err := network.Open(ctx, transport.Identity{Job: 1, Rank: rank, WorldSize: ranks})
		require.NoError(t, err)
		g.transports = append(g.transports, tr)
		g.pools = append(g.pools, mempool.NewPool(mempool.PoolConfig{}))
		addrs[rank] = ""
		allRanks = append(allRanks, rank)
	}

	// Map waits for the other ranks.
	errs := make([]error, ranks)
	var wg sync.WaitGroup
	for rank, tr := range g.transports {
		wg.Go(func() {
			shm := hidingSharedMemory{SharedMemory: tr.(extension.SharedMemory), hide: hide(rank), cma: g.cma}
			if err := shm.Map(ctx, addrs, pipeline.SegmentSize(ranks)); err != nil {
				errs[rank] = err
				return
			}
			local := &job.LocalGroup{SharedMemory: shm, Ranks: allRanks, Rank: rank, CMA: allowCMA}
			g.runners[rank], errs[rank] = pipeline.New(tr, nil, local, g.pools[rank], cfg)
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))

	t.Cleanup(g.close)
	return g
}

func (g *localGroup) close() {
	for rank, tr := range g.transports {
		tr.Close()
		assert.NoError(g.t, g.runners[rank].Close())
		assert.NoError(g.t, g.pools[rank].Close())
	}
}

// run executes call repeatedly on fresh data and compares each result with a sequential reference.
func (g *localGroup) run(call localCall) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), testenv.TimeLimit(30*time.Second))
	defer cancel()

	var wg sync.WaitGroup
	for rank := range call.ranks {
		wg.Go(func() {
			if err := g.runRank(ctx, rank, call); err != nil {
				g.t.Errorf("P=%d %v count %d in place %t rank %d: %v", call.ranks, call.collective, call.count, call.inPlace, rank, err)
				cancel()
			}
		})
	}
	wg.Wait()
	if g.t.Failed() {
		g.t.FailNow()
	}
}

// iterations is the number of times that a call runs. Each starts at another position of the queues.
const iterations = 2

func (g *localGroup) runRank(ctx context.Context, rank int, call localCall) error {
	p, err := call.program(rank)
	if err != nil {
		return err
	}
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	if err != nil {
		return err
	}

	src, dst := call.buffers(rank)
	g.cma.expose(mem.Of(src))
	g.cma.expose(mem.Of(dst))
	source, err := g.transports[rank].Register(mem.Of(src))
	if err != nil {
		return err
	}
	defer source.Close()
	result, err := g.transports[rank].Register(mem.Of(dst))
	if err != nil {
		return err
	}
	defer result.Close()

	for i := range iterations {
		copy(src, call.input(rank, i))
		j := newJob(p, reducer, call.count, source, result)
		j.Source.InHugePages = true
		j.Source.Shared = source
		j.Result.Shared = result
		j.Seq = uint32(i)
		j.Hash = uint64(i)

		if err := selectAndRun(ctx, g.runners[rank], j); err != nil {
			return fmt.Errorf("run %d: %w", i, err)
		}
		for k, want := range call.expected(rank, i) {
			if dst[k] != want {
				return fmt.Errorf("run %d: element %d is %g, want %g", i, k, dst[k], want)
			}
		}
	}
	return nil
}

// A localCall describes a float32 collective of a localGroup. Reductions are sums.
type localCall struct {
	collective schedule.Collective
	ranks      int
	root       int // of a Broadcast
	count      int
	inPlace    bool
}

// program returns rank's program.
func (c localCall) program(rank int) (*program.Program, error) {
	return program.Compile(rootedPlan(c.collective, "direct", c.ranks, c.root).Schedule(), rank)
}

// buffers allocates rank's source and result. In place, the shorter is rank's block of the longer.
func (c localCall) buffers(rank int) (src, dst []float32) {
	sourceCount, resultCount := bufferLengths(c.collective, c.ranks, c.count)
	src = make([]float32, sourceCount)
	dst = make([]float32, resultCount)
	switch {
	case !c.inPlace:
		return src, dst
	case c.collective == schedule.ReduceScatter:
		return src, blockOf(src, rank, c.count)
	case c.collective == schedule.AllGather:
		return blockOf(dst, rank, c.count), dst
	default:
		return dst, dst
	}
}

// input returns rank's input in an iteration.
func (c localCall) input(rank, iteration int) []float32 {
	sourceCount, _ := bufferLengths(c.collective, c.ranks, c.count)
	return reducetest.Noise(rank*1000+iteration, sourceCount)
}

// expected returns rank's result in an iteration.
func (c localCall) expected(rank, iteration int) []float32 {
	inputs := make([][]float32, c.ranks)
	for r := range inputs {
		inputs[r] = c.input(r, iteration)
	}

	switch c.collective {
	case schedule.AllGather:
		return slices.Concat(inputs...)
	case schedule.Broadcast:
		return inputs[c.root]
	case schedule.ReduceScatter:
		for r := range inputs {
			inputs[r] = blockOf(inputs[r], rank, c.count)
		}
	}
	return rankSum(inputs)
}
