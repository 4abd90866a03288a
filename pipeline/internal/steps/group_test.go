package steps

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/record"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// The tests run in synctest bubbles whose clock stands still. A deadlock or a lost wakeup therefore fails at once.

// A rank is an Engine on a transport of its own.
type rank struct {
	*Engine
	tr extension.Local
}

// A group is a set of connected ranks.
type group struct {
	t          *testing.T
	ranks      []*rank
	withinHost bool
	random     *rand.ChaCha8
}

// A layout gives the host of each rank.
type layout []int

// inGroup calls test with a new group, in a subtest and a bubble.
func inGroup(t *testing.T, name string, hosts layout, test func(*testing.T, *group)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newGroup(t, hosts)) })
	})
}

func newGroup(t *testing.T, hosts layout) *group {
	seed := [32]byte{byte(testenv.Seed(t))}
	g := &group{t: t, withinHost: slices.Max(hosts) == 0, random: rand.NewChaCha8(seed)}
	network := inproc.NewNetwork(inproc.Config{QueueDepth: 4}) // the smallest
	for i := range hosts {
		tr, err := network.Open(t.Context(), transport.Identity{Job: 1, Rank: i, WorldSize: len(hosts)})
		require.NoError(t, err)
		g.ranks = append(g.ranks, &rank{tr: tr.(extension.Local)})
	}

	var mapping sync.WaitGroup
	for i, r := range g.ranks {
		mapping.Go(func() {
			control := &job.Control{Log: new(record.Log)}
			node, err := r.newNode(t.Context(), hosts, i, control)
			assert.NoError(t, err)
			r.Engine = New(node, r.tr, r.allocate, control)
		})
	}
	mapping.Wait()

	t.Cleanup(g.close)
	g.connect(hosts)
	return g
}

// newNode returns nil if self is alone on its host.
func (r *rank) newNode(ctx context.Context, hosts layout, self int, control *job.Control) (*intranode.Node, error) {
	local := job.LocalGroup{SharedMemory: r.tr, Rank: self}
	addrs := map[int]string{}
	for i, host := range hosts {
		if host == hosts[self] {
			local.Ranks = append(local.Ranks, i)
			addrs[i] = ""
		}
	}
	if len(local.Ranks) == 1 {
		return nil, nil
	}

	if err := r.tr.Map(ctx, addrs, intranode.SegmentSize(len(local.Ranks))); err != nil {
		return nil, err
	}
	return intranode.New(local, intranode.Config{Logger: slog.New(slog.DiscardHandler)}, control)
}

func (r *rank) allocate(n int) (staging.Block, error) {
	region, err := r.tr.Register(mem.Bytes(make([]byte, n)))
	return staging.Block{Region: region}, err
}

// connect connects all ranks that are on different hosts.
func (g *group) connect(hosts layout) {
	t := g.t
	for to, acceptor := range g.ranks {
		listener, err := acceptor.tr.Listen(t.Context())
		require.NoError(t, err)

		for from, dialer := range g.ranks[:to] {
			if hosts[from] == hosts[to] {
				continue
			}

			dialing := start(func() error {
				conn, err := dialer.tr.Dial(t.Context(), listener.Addr(), transport.Peer{Rank: to})
				dialer.AddPeer(to, conn)
				return err
			})
			conn, err := listener.Accept(t.Context())
			require.NoError(t, errors.Join(err, dialing.result(t)))
			acceptor.AddPeer(from, conn)
		}
	}
}

func (g *group) close() {
	synctest.Wait() // the test's context has ended the calls that were blocked
	for _, r := range g.ranks {
		assert.NoError(g.t, r.tr.Close())
		if r.node != nil {
			assert.NoError(g.t, r.node.Close())
		}
	}
}

// compose returns the composition of two maps of the form x → ax+b modulo 16, where a is the high half of a byte
// and b the low half. It is associative but not commutative, so a result shows the order of its operands.
func compose(f, g byte) byte {
	a := f>>4 | 1 // an odd factor loses no information
	c := g>>4 | 1
	return a*c<<4 | (c*f+g)&15
}

func composeAll(in, inout []byte) {
	for i := range inout {
		inout[i] = compose(in[i], inout[i])
	}
}

// A request describes a collective. Its root is rank 0.
type request struct {
	collective schedule.Collective
	algorithm  string // or bruck
	count      int

	op   reduce.Op   // composeAll by default; any other must be equivalent
	elem reduce.Type // of op

	shared  bool // the local peers can map the buffers
	inPlace bool
}

// bruck stands for the flat algorithm with a Bruck allgather, which needs scratch buffers.
const bruck = "flat with bruck"

func (q request) String() string {
	return fmt.Sprintf("%v by %s of %d elements (shared: %t, in place: %t)", q.collective, q.algorithm, q.count, q.shared, q.inPlace)
}

// A collective is a request with its buffers. Its slices are indexed by rank.
type collective struct {
	request
	jobs []*job.Job
	want [][]byte
}

// prepare returns a collective with random inputs.
func (g *group) prepare(q request) *collective {
	c := &collective{request: q}
	for i, r := range g.ranks {
		j := g.newJob(q, i)
		j.Result = g.newBuffer(r, j.ResultLen, q.shared)
		j.Source = j.Result
		if !q.inPlace {
			j.Source = g.newBuffer(r, j.SourceLen, q.shared)
		}
		c.jobs = append(c.jobs, j)
	}

	for i := range g.ranks {
		c.want = append(c.want, c.reference(i))
	}
	return c
}

// newJob returns a job without buffers.
func (g *group) newJob(q request, self int) *job.Job {
	if q.elem == 0 {
		q.op = reduce.Func("compose", false, composeAll)
		q.elem = reduce.Uint8
	}

	j := &job.Job{Program: g.compile(q, self), Method: job.Method{Protocol: job.Steps, WithinHost: g.withinHost}}
	j.Layout = j.Program.Schedule.Layout(q.elem.Size(), q.count)
	if q.collective.Reduces() {
		var err error
		j.Reducer, err = q.op.Reducer(q.elem)
		require.NoError(g.t, err)
	}
	j.Prepare()
	j.Method.Short = g.withinHost && intranode.IsShort(j)

	copy(j.Fingerprint[:], fmt.Sprint(q.collective, " of ", q.count))
	j.Hash = uint64(q.count)<<8 | uint64(q.collective)
	j.Check = func(peer int, want, got []byte) error {
		return fmt.Errorf("rank %d called %s, want %s", peer, bytes.Trim(got, "\x00"), bytes.Trim(want, "\x00"))
	}
	return j
}

func (g *group) compile(q request, self int) *program.Program {
	name := q.algorithm
	if name == bruck {
		name = "flat"
	}
	sched, err := schedule.Lookup(q.collective, name, schedule.Shape{Ranks: len(g.ranks)})
	require.NoError(g.t, err)
	if q.algorithm == bruck {
		return program.CompileBruck(sched, self)
	}

	p, err := program.Compile(sched, self)
	require.NoError(g.t, err)
	return p
}

// newBuffer returns n random bytes.
func (g *group) newBuffer(r *rank, n int, shared bool) job.Buffer {
	b := job.Buffer{Host: make([]byte, n)}
	_, _ = g.random.Read(b.Host) // it never fails
	if shared {
		var err error
		b.Shared, err = r.tr.Register(mem.Bytes(b.Host))
		require.NoError(g.t, err)
	}
	return b
}

// reference computes the result of a rank serially.
func (c *collective) reference(self int) []byte {
	j := c.jobs[self]
	layout := &j.Layout
	input := func(from, chunk int) []byte {
		off, _ := layout.Source(from, chunk)
		return c.jobs[from].Source.Bytes(off, layout.Len(chunk))
	}

	result := make([]byte, j.ResultLen)
	for _, chunk := range layout.ResultChunks(self) {
		off, _ := layout.Result(self, chunk)
		if j.Reducer == nil {
			copy(result[off:], input(layout.Origin(chunk), chunk))
			continue
		}

		last := j.NumInputs - 1
		n := copy(result[off:], input(last, chunk))
		for from := last - 1; from >= 0; from-- {
			composeAll(input(from, chunk), result[off:][:n])
		}
	}
	return result
}

// complete runs a rank's part in c and verifies it. It then overwrites the buffers, as a caller may.
func (g *group) complete(c *collective, self int) error {
	j := c.jobs[self]
	if err := g.ranks[self].Run(g.t.Context(), j); err != nil {
		return err
	}
	if !bytes.Equal(c.want[self], j.Result.Bytes(0, j.ResultLen)) {
		return fmt.Errorf("rank %d has a wrong result of %v", self, c)
	}

	clear(j.Source.Host)
	clear(j.Result.Host)
	return nil
}

// startRank runs complete until it returns or blocks.
func (g *group) startRank(c *collective, self int) task {
	return start(func() error { return g.complete(c, self) })
}

// run completes the collectives on all ranks.
func (g *group) run(collectives []*collective) {
	g.t.Helper()
	var tasks []task
	for self := range g.ranks {
		done := make(task, 1)
		tasks = append(tasks, done)
		go func() { done <- g.runRank(collectives, self) }()
	}

	// An error explains why other ranks are blocked.
	synctest.Wait()
	for _, k := range tasks {
		if !k.isBlocked() {
			require.NoError(g.t, <-k)
			k <- nil
		}
	}
	for self, k := range tasks {
		require.False(g.t, k.isBlocked(), "rank %d hangs in %v", self, collectives)
		require.Zero(g.t, g.ranks[self].call.network.outstanding, "a request would take a message of the progress loop")
	}
}

func (g *group) runRank(collectives []*collective, self int) error {
	for _, c := range collectives {
		if err := g.complete(c, self); err != nil {
			return err
		}
	}
	return nil
}

// A task is a call on another goroutine.
type task chan error

// start runs f until it returns or blocks.
func start(f func() error) task {
	done := make(task, 1)
	go func() { done <- f() }()
	synctest.Wait()
	return done
}

// isBlocked reports whether the call can make no progress without the test.
func (k task) isBlocked() bool {
	synctest.Wait()
	return len(k) == 0
}

// result returns the error of the call, which must not be blocked.
func (k task) result(t *testing.T) error {
	t.Helper()
	require.False(t, k.isBlocked(), "the call is blocked")
	return <-k
}
