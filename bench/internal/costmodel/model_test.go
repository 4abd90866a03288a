//go:build linux

package costmodel

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

var maxRanks = flag.Int("ranks", 256, "maximum world size; algorithms with O(P) steps use 1/16 of it")

// Parameters of the simulated network.
const (
	latency   = 20 * time.Microsecond
	bandwidth = 1e9 // bytes per second
)

// TestCostModel checks that the tuner predicts the AllReduce time on a simulated network with exact
// latency and bandwidth.
func TestCostModel(t *testing.T) {
	testenv.Long(t)

	cases := []struct {
		algorithm string
		bytes     int
		maxRanks  int
		tolerance float64 // relative
	}{
		{algorithm: tuner.Flat, bytes: 4, maxRanks: *maxRanks / 16, tolerance: 0.1},
		{algorithm: tuner.RecursiveDoubling, bytes: 4 << 10, maxRanks: *maxRanks, tolerance: 0.1},
		{algorithm: tuner.HalvingDoubling, bytes: 1 << 20, maxRanks: min(*maxRanks, 1024), tolerance: 0.25},
		{algorithm: tuner.Ring, bytes: 1 << 20, maxRanks: *maxRanks / 16, tolerance: 0.2},
	}
	for _, c := range cases {
		name := fmt.Sprintf("%s, %s", c.algorithm, formatSize(c.bytes))
		for ranks := 4; ranks <= c.maxRanks; ranks *= 4 {
			choice := predict(t, c.algorithm, ranks, c.bytes)
			want := time.Duration(choice.CostNS)
			elapsed := allReduce(t, choice, ranks, c.bytes)

			assert.InEpsilon(t, want, elapsed, c.tolerance, "%s, %d ranks: took %v, predicted %v", name, ranks, elapsed, want)
		}
	}
}

func formatSize(bytes int) string {
	if bytes < 1<<10 {
		return fmt.Sprint(bytes, " B")
	}
	return fmt.Sprint(bytes>>10, " KiB")
}

// predict returns the tuner's plan and time estimate for one rank per host. As in virtual time, only
// the network has a cost.
func predict(t *testing.T, algorithm string, ranks, bytes int) tuner.Choice {
	profile := tuner.Default()
	profile.Cores = 1
	profile.Loopback = tuner.Link{}
	profile.Network = tuner.Link{LatencyNS: latency.Nanoseconds(), PSPerByte: 1e12 / bandwidth}
	profile.ReducePSPerByte = 0

	choice, err := profile.Choose(tuner.Query{
		Collective:       schedule.AllReduce,
		Bytes:            bytes,
		Ranks:            ranks,
		Hosts:            slices.Repeat([]int{1}, ranks),
		HostsConsecutive: true,
		Commutative:      true,
		Algorithm:        algorithm,
	})
	require.NoError(t, err)
	return choice
}

const float32Size = 4

// allReduce runs an AllReduce in virtual time and returns its duration.
func allReduce(t *testing.T, choice tuner.Choice, worldSize, bytes int) time.Duration {
	sched, err := schedule.Lookup(schedule.AllReduce, choice.Plan, schedule.Shape{Ranks: worldSize})
	require.NoError(t, err)
	subChunk := max(64, bytes/sched.Chunks) // one message per chunk

	var elapsed time.Duration
	synctest.Test(t, func(t *testing.T) {
		network := inproc.NewNetwork(inproc.Config{Latency: latency, Bandwidth: bandwidth})
		ranks := make([]*rank, worldSize)
		for i := range ranks {
			ranks[i] = newRank(t, network, i, pipeline.Config{WorldSize: worldSize, Depth: 4, SubChunk: subChunk})
		}
		defer func() {
			for _, r := range ranks {
				r.close(t)
			}
		}()

		runAll(ranks, func(r *rank) { r.prepare(t, sched, choice.Bruck, bytes/float32Size) })
		if t.Failed() {
			return
		}

		start := time.Now()
		runAll(ranks, func(r *rank) { assert.NoError(t, r.runner.Run(t.Context(), r.work)) })
		elapsed = time.Since(start)
	})
	return elapsed
}

func runAll(ranks []*rank, do func(*rank)) {
	var all sync.WaitGroup
	for _, r := range ranks {
		all.Go(func() { do(r) })
	}
	all.Wait()
}

// rank drives the pipeline directly, without an allreduce.Group.
type rank struct {
	number    int
	transport transport.Transport
	listener  transport.Listener
	pool      *mempool.Pool
	runner    *pipeline.Runner
	work      *job.Job
	accepted  map[int]transport.Conn // by peer
	data      []float32
}

func newRank(t *testing.T, network *inproc.Network, number int, c pipeline.Config) *rank {
	tr, err := network.Open(t.Context(), transport.Identity{Job: 1, Rank: number, WorldSize: c.WorldSize})
	require.NoError(t, err)
	listener, err := tr.Listen(t.Context())
	require.NoError(t, err)

	r := &rank{
		number:    number,
		transport: tr,
		listener:  listener,
		pool:      mempool.NewPool(mempool.PoolConfig{}),
		accepted:  map[int]transport.Conn{},
	}
	r.runner, err = pipeline.New(tr, r.connect, nil, r.pool, c)
	require.NoError(t, err)
	return r
}

// connect opens connections to peers; the lower rank of each pair dials.
func (r *rank) connect(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	conns := map[int][]transport.Conn{}
	for _, peer := range peers {
		if peer > r.number {
			c, err := r.transport.Dial(ctx, r.addressOf(peer), transport.Peer{Rank: peer})
			if err != nil {
				return nil, err
			}
			conns[peer] = []transport.Conn{c}
		}
	}

	for _, peer := range peers {
		if peer < r.number {
			c, err := r.acceptFrom(ctx, peer)
			if err != nil {
				return nil, err
			}
			conns[peer] = []transport.Conn{c}
		}
	}
	return conns, nil
}

// addressOf returns the address of peer. Addresses on an inproc network differ only in their rank
// suffix.
func (r *rank) addressOf(peer int) string {
	prefix := strings.TrimSuffix(r.listener.Addr(), strconv.Itoa(r.number))
	return prefix + strconv.Itoa(peer)
}

// acceptFrom returns the connection that peer dials. It keeps those of other peers that arrive first.
func (r *rank) acceptFrom(ctx context.Context, peer int) (transport.Conn, error) {
	for r.accepted[peer] == nil {
		c, err := r.listener.Accept(ctx)
		if err != nil {
			return nil, err
		}
		r.accepted[c.Peer().Rank] = c
	}
	return r.accepted[peer], nil
}

// prepare builds the job and runs it once, so that the timed run excludes connection setup.
func (r *rank) prepare(t *testing.T, sched *schedule.Schedule, bruck bool, count int) {
	compiled, err := r.compile(sched, bruck)
	if !assert.NoError(t, err) {
		return
	}
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	if !assert.NoError(t, err) {
		return
	}
	r.data = slices.Repeat([]float32{1}, count)
	region, err := r.transport.Register(mem.Of(r.data))
	if !assert.NoError(t, err) {
		return
	}

	buffer := job.Buffer{Region: region, Host: region.Memory().Bytes()}
	r.work = &job.Job{
		Program: compiled,
		Layout:  sched.Layout(float32Size, count),
		Seq:     1,
		Reducer: reducer,
		Source:  buffer,
		Result:  buffer,
	}
	r.work.Prepare()
	r.work.Method = r.runner.Selector().Select(r.work)
	assert.NoError(t, r.runner.Run(t.Context(), r.work))
	r.work.Seq++
}

func (r *rank) compile(sched *schedule.Schedule, bruck bool) (*program.Program, error) {
	if bruck {
		return program.CompileBruck(sched, r.number), nil
	}
	return program.Compile(sched, r.number)
}

func (r *rank) close(t *testing.T) {
	r.transport.Close()
	r.runner.Drain()
	assert.NoError(t, r.runner.Close())
	assert.NoError(t, r.pool.Close())
}
