//go:build linux

package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

var (
	maxRanks = flag.Int("ranks", 256, "maximum world size; algorithms with O(P) steps use 1/16 of it")
	csvPath  = flag.String("csv", "", "write the results to this file, for scale -plot")
)

// Parameters of the simulated network.
const (
	latency   = 20 * time.Microsecond
	bandwidth = 1e9 // bytes per second
)

// TestCostModel checks that the tuner predicts the AllReduce time on a simulated network with exact
// latency and bandwidth.
func TestCostModel(t *testing.T) {
	out := os.Stdout
	if *csvPath != "" {
		f, err := os.Create(*csvPath)
		require.NoError(t, err)
		defer f.Close()
		out = f
	}
	for _, c := range []struct {
		algorithm string
		bytes     int
		ranks     int // maximum
		tolerance float64
	}{
		{tuner.Flat, 4, *maxRanks / 16, 0.1}, {tuner.RecursiveDoubling, 4 << 10, *maxRanks, 0.1},
		{tuner.HalvingDoubling, 1 << 20, min(*maxRanks, 1024), 0.25}, {tuner.Ring, 1 << 20, *maxRanks / 16, 0.2},
	} {
		for ranks := 4; ranks <= c.ranks; ranks *= 4 {
			elapsed := allReduce(t, c.algorithm, ranks, c.bytes)
			want := predict(t, c.algorithm, ranks, c.bytes)
			name := fmt.Sprintf("%s, %s", c.algorithm, size(c.bytes))
			fmt.Fprintf(out, "\"%s\",%d,%g\n\"%s%s\",%d,%g\n",
				name, ranks, elapsed.Seconds(), name, predictedSuffix, ranks, want.Seconds())
			assert.InEpsilon(t, want, elapsed, c.tolerance, "%s, %d ranks: took %v, predicted %v", name, ranks, elapsed, want)
		}
	}
}

func size(bytes int) string {
	if bytes < 1<<10 {
		return fmt.Sprint(bytes, " B")
	}
	return fmt.Sprint(bytes>>10, " KiB")
}

// predict returns the tuner's time estimate.
func predict(t *testing.T, algorithm string, ranks, bytes int) time.Duration {
	p := tuner.Default()
	p.Cores = 1
	p.Loopback = tuner.Link{}
	p.Network = tuner.Link{LatencyNS: latency.Nanoseconds(), PSPerByte: 1e12 / bandwidth}
	p.ReducePSPerByte = 0
	hosts := make([]int, ranks)
	for i := range hosts {
		hosts[i] = 1
	}
	c, err := p.Choose(tuner.Query{Collective: schedule.AllReduce, Bytes: bytes, Ranks: ranks,
		Hosts: hosts, HostsConsecutive: true, Commutative: true, Algorithm: algorithm})
	require.NoError(t, err)
	return time.Duration(c.CostNS)
}

// allReduce runs an AllReduce in virtual time and returns its duration.
func allReduce(t *testing.T, algorithm string, ranks, bytes int) (elapsed time.Duration) {
	sched, err := schedule.Lookup(schedule.AllReduce, algorithm, schedule.Shape{Ranks: ranks})
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		n := inproc.NewNetwork(inproc.Config{Latency: latency, Bandwidth: bandwidth})
		job := make([]*rank, ranks)
		for i := range job {
			job[i] = newRank(t, n, pipeline.Config{Rank: i, WorldSize: ranks, Depth: 4, SubChunk: max(64, bytes/sched.Chunks)})
		}
		defer func() {
			for _, r := range job {
				r.close(t)
			}
		}()
		runAll(job, func(r *rank) { r.prepare(t, sched, bytes/4) })
		if t.Failed() {
			return
		}
		start := time.Now()
		runAll(job, func(r *rank) { assert.NoError(t, r.runner.Run(t.Context(), r.work)) })
		elapsed = time.Since(start)
	})
	return elapsed
}

func runAll(job []*rank, do func(*rank)) {
	var all sync.WaitGroup
	for _, r := range job {
		all.Go(func() { do(r) })
	}
	all.Wait()
}

// rank drives the pipeline directly, without an allreduce.Group.
type rank struct {
	number   int
	tr       transport.Transport
	l        transport.Listener
	pool     *mem.Pool
	runner   *pipeline.Runner
	work     *pipeline.Job
	accepted map[int]transport.Conn
	data     []float32
}

func newRank(t *testing.T, n *inproc.Network, c pipeline.Config) *rank {
	tr, err := n.Open(t.Context(), transport.Identity{Job: 1, Rank: c.Rank, WorldSize: c.WorldSize})
	require.NoError(t, err)
	l, err := tr.Listen(t.Context())
	require.NoError(t, err)
	r := &rank{number: c.Rank, tr: tr, l: l, pool: mem.NewPool(mem.PoolConfig{}), accepted: map[int]transport.Conn{}}
	r.runner, err = pipeline.New(tr, r.connect, nil, r.pool, c)
	require.NoError(t, err)
	return r
}

// connect opens connections to peers; the lower rank of each pair dials. Addresses on an inproc
// network differ only in their rank suffix.
func (r *rank) connect(ctx context.Context, peers []int) (map[int][]transport.Conn, error) {
	all := map[int][]transport.Conn{}
	for _, peer := range peers {
		if peer > r.number {
			addr := r.l.Addr()
			c, err := r.tr.Dial(ctx, addr[:len(addr)-len(fmt.Sprint(r.number))]+fmt.Sprint(peer), transport.Peer{Rank: peer})
			if err != nil {
				return nil, err
			}
			all[peer] = []transport.Conn{c}
		}
	}
	for _, peer := range peers {
		for peer < r.number && r.accepted[peer] == nil {
			c, err := r.l.Accept(ctx)
			if err != nil {
				return nil, err
			}
			r.accepted[c.Peer().Rank] = c
		}
		if peer < r.number {
			all[peer] = []transport.Conn{r.accepted[peer]}
		}
	}
	return all, nil
}

// prepare builds the task and runs it once, so that the timed run excludes connection setup.
func (r *rank) prepare(t *testing.T, sched *schedule.Schedule, count int) {
	p, err := program.Compile(sched, r.number)
	if !assert.NoError(t, err) {
		return
	}
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	if !assert.NoError(t, err) {
		return
	}
	r.data = make([]float32, count)
	for i := range r.data {
		r.data[i] = 1
	}
	region, err := r.tr.Register(mem.Of(r.data))
	if !assert.NoError(t, err) {
		return
	}
	buffer := job.Buffer{Region: region}
	r.work = &pipeline.Job{Program: p, Layout: sched.Layout(4, count), Seq: 1, Reducer: reducer, Source: buffer, Result: buffer}
	r.work.Prepare(pipeline.MaxEagerSize)
	assert.NoError(t, r.runner.Run(t.Context(), r.work))
	r.work.Seq++
}

func (r *rank) close(t *testing.T) {
	r.tr.Close()
	r.runner.Drain()
	assert.NoError(t, r.runner.Close())
	assert.NoError(t, r.pool.Close())
}
