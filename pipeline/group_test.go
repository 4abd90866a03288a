package pipeline_test

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"testing"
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

// A testGroup is a set of in-process ranks that use Runners directly. Its slices are indexed by rank.
type testGroup struct {
	t            *testing.T
	transports   []transport.Transport
	runners      []*pipeline.Runner
	pools        []*mempool.Pool
	connectors   []*connector
	addrs        []string
	unregistered bool // do not register buffers
}

// A wrapper replaces the transport of each rank, in rank order. It may be nil.
type wrapper func(transport.Transport) transport.Transport

// newTestGroup returns a group with the connections that plan needs.
func newTestGroup(t *testing.T, plan schedule.Plan, cfg pipeline.Config, connsPerPeer int, wrap wrapper) *testGroup {
	t.Helper()
	g := newUnconnectedGroup(t, plan.Ranks, cfg, connsPerPeer, wrap)
	g.connect(plan)
	return g
}

// connect connects each rank to its peers in plan.
func (g *testGroup) connect(plan schedule.Plan) {
	t := g.t
	var wg sync.WaitGroup
	for rank := range plan.Ranks {
		wg.Go(func() {
			p, err := program.Compile(plan.Schedule(), rank)
			if assert.NoError(t, err) {
				assert.NoError(t, g.runners[rank].Connect(t.Context(), p.Peers))
			}
		})
	}
	wg.Wait()
}

// newUnconnectedGroup returns a group that connects on demand.
func newUnconnectedGroup(t *testing.T, ranks int, cfg pipeline.Config, connsPerPeer int, wrap wrapper) *testGroup {
	t.Helper()
	network := inproc.NewNetwork(inproc.Config{})
	g := &testGroup{t: t}
	for rank := range ranks {
		tr, err := network.Open(t.Context(), transport.Identity{Job: 1, Rank: rank, WorldSize: ranks})
		require.NoError(t, err)
		if wrap != nil {
			tr = wrap(tr)
		}
		g.addRank(tr, cfg, connsPerPeer)
	}
	t.Cleanup(g.close)
	return g
}

// addRank adds the next rank.
func (g *testGroup) addRank(tr transport.Transport, cfg pipeline.Config, connsPerPeer int) {
	listener, err := tr.Listen(g.t.Context())
	require.NoError(g.t, err)
	c := &connector{
		group:        g,
		rank:         len(g.runners),
		connsPerPeer: connsPerPeer,
		listener:     listener,
		accepted:     map[transport.Peer]transport.Conn{},
	}
	pool := mempool.NewPool(mempool.PoolConfig{})
	runner, err := pipeline.New(tr, c.connect, nil, pool, cfg)
	require.NoError(g.t, err)

	g.transports = append(g.transports, tr)
	g.runners = append(g.runners, runner)
	g.pools = append(g.pools, pool)
	g.connectors = append(g.connectors, c)
	g.addrs = append(g.addrs, listener.Addr())
}

func (g *testGroup) close() {
	for rank, tr := range g.transports {
		tr.Close()
		g.runners[rank].Drain()
		assert.NoError(g.t, g.runners[rank].Close())
		assert.NoError(g.t, g.pools[rank].Close())
	}
}

// run is like tryRun, but ends the test if any rank fails.
func (g *testGroup) run(plan schedule.Plan, op reduce.Op, count int, dst, src [][]float32) {
	g.t.Helper()
	for rank, err := range g.tryRun(plan, op, count, dst, src) {
		require.NoError(g.t, err, "rank %d", rank)
	}
}

// tryRun executes one float32 collective on all ranks and returns their errors. src[r] and dst[r] are
// rank r's buffers. If they are the same, the collective runs in place.
func (g *testGroup) tryRun(plan schedule.Plan, op reduce.Op, count int, dst, src [][]float32) []error {
	ctx, cancel := context.WithTimeout(g.t.Context(), testenv.TimeLimit(20*time.Second))
	defer cancel()

	errs := make([]error, plan.Ranks)
	var wg sync.WaitGroup
	for rank := range plan.Ranks {
		wg.Go(func() {
			errs[rank] = g.runRank(ctx, rank, plan, op, count, dst[rank], src[rank])
		})
	}
	wg.Wait()
	return errs
}

func (g *testGroup) runRank(ctx context.Context, rank int, plan schedule.Plan, op reduce.Op, count int, dst, src []float32) error {
	p := compilePlan(g.t, plan, rank, g.runners[rank].Selector(), count*reduce.Float32.Size())
	reducer, err := op.Reducer(reduce.Float32)
	if err != nil {
		return err
	}

	source, err := g.region(rank, src)
	if err != nil {
		return err
	}
	result, err := g.region(rank, dst)
	if err != nil {
		return err
	}

	if err := selectAndRun(ctx, g.runners[rank], newJob(p, reducer, count, source, result)); err != nil {
		return err
	}
	return errors.Join(source.Close(), result.Close()) // fails if a request is still outstanding
}

// compilePlan returns the program of rank for inputs of so many bytes. Like the planner, it replaces the direct sends of
// a flat plan with a Bruck allgather where that applies.
func compilePlan(t *testing.T, plan schedule.Plan, rank int, group pipeline.Selector, bytes int) *program.Program {
	sched := plan.Schedule()
	if group.WorldSize() > 1 {
		if named, err := schedule.Lookup(plan.Collective, plan.Name, schedule.Shape{Ranks: plan.Ranks, Root: plan.Root}); err == nil {
			sched = named // it knows whether its steps may run in order
		}
		if plan.Name == "flat" && program.UsesBruck(plan.Collective, plan.Ranks, bytes, false) {
			return program.CompileBruck(sched, rank)
		}
	}

	p, err := program.Compile(sched, rank)
	assert.NoError(t, err)
	return p
}

// region returns the memory region for a buffer of rank.
func (g *testGroup) region(rank int, buffer []float32) (transport.MemoryRegion, error) {
	if g.unregistered {
		return &staging.Unregistered{M: mem.Of(buffer)}, nil
	}
	return g.transports[rank].Register(mem.Of(buffer))
}

// A connector opens the connections of one rank of a testGroup. The lower rank of each pair dials.
type connector struct {
	group        *testGroup
	rank         int
	connsPerPeer int
	listener     transport.Listener
	accepted     map[transport.Peer]transport.Conn // may arrive before they are needed
	peers        []int                             // all peers requested so far
}

// connect is the rank's connector.
func (c *connector) connect(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	c.peers = append(c.peers, peers...)
	var lower, higher []transport.Peer
	for _, rank := range peers {
		for index := range c.connsPerPeer {
			peer := transport.Peer{Rank: rank, Index: index}
			if rank < c.rank {
				lower = append(lower, peer)
			} else {
				higher = append(higher, peer)
			}
		}
	}

	// Accept while dialing, so that no rank waits for another one's dials.
	var accepting sync.WaitGroup
	var acceptErr error
	accepting.Go(func() { acceptErr = c.accept(ctx, lower) })
	conns, dialErr := c.dial(ctx, higher)
	accepting.Wait()
	if err := errors.Join(acceptErr, dialErr); err != nil {
		return nil, err
	}

	for _, peer := range lower {
		conns[peer.Rank] = append(conns[peer.Rank], c.accepted[peer])
	}
	return conns, nil
}

// accept accepts connections until c.accepted has those of all peers.
func (c *connector) accept(ctx context.Context, peers []transport.Peer) error {
	for _, peer := range peers {
		for c.accepted[peer] == nil {
			conn, err := c.listener.Accept(ctx)
			if err != nil {
				return err
			}
			c.accepted[conn.Peer()] = conn
		}
	}
	return nil
}

// dial connects to peers and returns the connections by rank.
func (c *connector) dial(ctx context.Context, peers []transport.Peer) (map[int][]transport.Conn, error) {
	tr := c.group.transports[c.rank]
	conns := map[int][]transport.Conn{}
	for _, peer := range peers {
		conn, err := tr.Dial(ctx, c.group.addrs[peer.Rank], peer)
		if err != nil {
			return nil, err
		}
		conns[peer.Rank] = append(conns[peer.Rank], conn)
	}
	return conns, nil
}

// awaitBlockedOn returns when r is waiting for peer.
func awaitBlockedOn(r *pipeline.Runner, peer int) {
	for r.WaitingFor() != peer {
		runtime.Gosched()
	}
}

// newJob returns a float32 job. It ignores reducer if the collective only moves data.
func newJob(p *program.Program, reducer *reduce.Reducer, count int, source, result transport.MemoryRegion) *job.Job {
	j := &job.Job{
		Program: p,
		Layout:  p.Schedule.Layout(reduce.Float32.Size(), count),
		Seq:     1,
		Source:  job.Buffer{Region: source, Host: source.Memory().Bytes()},
		Result:  job.Buffer{Region: result, Host: result.Memory().Bytes()},
	}
	if p.Schedule.Collective.Reduces() {
		j.Reducer = reducer
	}
	j.Prepare()
	return j
}

// selectAndRun runs j on r with the protocol that r selects.
func selectAndRun(ctx context.Context, r *pipeline.Runner, j *job.Job) error {
	j.Method = r.Selector().Select(j)
	return r.Run(ctx, j)
}

// planOf returns the plan of the named algorithm, with rank 0 as the root if it has one.
func planOf(c schedule.Collective, name string, ranks int) schedule.Plan {
	return rootedPlan(c, name, ranks, 0)
}

// rootedPlan is like planOf with the given root.
func rootedPlan(c schedule.Collective, name string, ranks, root int) schedule.Plan {
	sched, err := schedule.Lookup(c, name, schedule.Shape{Ranks: ranks, Root: root})
	if err != nil {
		panic(err)
	}
	return sched.Plan()
}

// zeros returns a zeroed buffer of count elements for each rank.
func zeros(ranks, count int) [][]float32 {
	buffers := make([][]float32, ranks)
	for rank := range buffers {
		buffers[rank] = make([]float32, count)
	}
	return buffers
}

// sources returns an input of count elements for each rank. Every call returns the same values.
func sources(ranks, count int) [][]float32 {
	buffers := make([][]float32, ranks)
	for rank := range buffers {
		buffers[rank] = reducetest.Noise(rank, count)
	}
	return buffers
}

// referenceSum returns the sum of src with the rounding errors of plan. Of the algorithms whose sums the
// tests check, all but the ring add in rank order.
func referenceSum(plan schedule.Plan, src [][]float32) []float32 {
	if plan.Name == "ring" {
		return ringSum(src)
	}
	return rankSum(src)
}

// rankSum sums in rank order.
func rankSum(src [][]float32) []float32 {
	sum := slices.Clone(src[0])
	for _, input := range src[1:] {
		for i := range sum {
			sum[i] += input[i]
		}
	}
	return sum
}

// ringSum sums in ring order: chunk c starts at rank c+1 and ends at rank c.
func ringSum(src [][]float32) []float32 {
	ranks := len(src)
	sum := make([]float32, len(src[0]))
	for chunk := range ranks {
		lo, hi := chunkBounds(len(sum), ranks, chunk)
		for i := lo; i < hi; i++ {
			sum[i] = src[(chunk+1)%ranks][i]
			for step := 2; step <= ranks; step++ {
				sum[i] += src[(chunk+step)%ranks][i]
			}
		}
	}
	return sum
}

// chunkBounds computes the bounds of an AllReduce chunk independently of the code under test.
func chunkBounds(count, chunks, chunk int) (lo, hi int) {
	for i := 0; i <= chunk; i++ {
		lo = hi
		hi = lo + count/chunks
		if i < count%chunks {
			hi++
		}
	}
	return lo, hi
}

// blockOf returns rank's block of a buffer whose blocks have count elements.
func blockOf(buffer []float32, rank, count int) []float32 { return buffer[rank*count:][:count] }

// bufferLengths returns the source and result lengths in elements.
func bufferLengths(c schedule.Collective, ranks, count int) (source, result int) {
	switch c {
	case schedule.ReduceScatter:
		return count * ranks, count
	case schedule.AllGather:
		return count, count * ranks
	}
	return count, count
}
