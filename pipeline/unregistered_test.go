package pipeline_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// unlimited is more bytes than any test registers.
const unlimited = 1 << 30

// pinningTransport records registrations and enforces a limit on registered memory.
type pinningTransport struct {
	transport.Transport
	rank    int
	limit   int                      // bytes
	regions []transport.MemoryRegion // includes closed regions
}

func (p *pinningTransport) Caps() transport.Caps {
	caps := p.Transport.Caps()
	caps.PinsMemory = true
	return caps
}

func (p *pinningTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if p.registered()+m.Len() > p.limit {
		return nil, errors.New("too much memory is registered")
	}
	region, err := p.Transport.Register(m)
	p.regions = append(p.regions, region)
	return region, err
}

// registered returns the number of bytes currently registered.
func (p *pinningTransport) registered() (bytes int) {
	// The in-process transport can view a region until it is closed.
	shm := p.Transport.(extension.SharedMemory)
	for _, region := range p.regions {
		address, _ := shm.Address(region, 0)
		if _, err := shm.View(p.rank, address, 0); err == nil {
			bytes += region.Memory().Len()
		}
	}
	return bytes
}

// pinning returns a wrapper that creates pinningTransports and appends them to all, by rank.
func pinning(all *[]*pinningTransport) wrapper {
	return func(tr transport.Transport) transport.Transport {
		p := &pinningTransport{Transport: tr, rank: len(*all), limit: unlimited}
		*all = append(*all, p)
		return p
	}
}

// newPinningGroup returns a connected group with unregistered buffers, and its transports.
func newPinningGroup(t *testing.T, plan schedule.Plan, cfg pipeline.Config, connsPerPeer int) (*testGroup, []*pinningTransport) {
	var transports []*pinningTransport
	g := newTestGroup(t, plan, cfg, connsPerPeer, pinning(&transports))
	g.unregistered = true
	return g, transports
}

// unregisteredSubChunk is the sub-chunk size in bytes with which the tests have many windows.
const unregisteredSubChunk = 4 << 10

// An unregisteredCase is a case of TestUnregistered.
type unregisteredCase struct {
	name      string
	threshold int  // Config.RegisterThreshold
	capacity  int  // bytes allowed beyond the Runner's initial registrations
	registers bool // parts of the buffers are registered on demand
	warns     bool
}

// TestUnregistered checks that unregistered buffers give identical results whether they are
// registered on demand, copied, or copied after hitting the limit, and that no registration leaks.
func TestUnregistered(t *testing.T) {
	leak.Check(t)
	for _, test := range []unregisteredCase{
		{name: "registered", threshold: 1, capacity: unlimited, registers: true},
		{name: "copied", threshold: -1, capacity: unlimited},
		{name: "limited", threshold: 1, capacity: 20 * unregisteredSubChunk, registers: true, warns: true},
		{name: "full", threshold: 1, capacity: 0, warns: true},
	} {
		for _, algorithm := range []string{"ring", "chain", "pairwise"} {
			t.Run(test.name+"/"+algorithm, func(t *testing.T) { testUnregistered(t, test, algorithm) })
		}
	}
}

func testUnregistered(t *testing.T, test unregisteredCase, algorithm string) {
	const ranks, count, connsPerPeer = 3, 100_000, 2
	var log bytes.Buffer
	cfg := pipeline.Config{
		SubChunk:          unregisteredSubChunk,
		RegisterThreshold: test.threshold,
		Logger:            slog.New(slog.NewTextHandler(&log, nil)),
	}
	plan := planOf(schedule.AllReduce, algorithm, ranks)
	g, transports := newPinningGroup(t, plan, cfg, connsPerPeer)
	for _, tr := range transports {
		tr.limit = tr.registered() + test.capacity
	}
	observed := transports[0]
	initialRegions := len(observed.regions)

	// The first run may also register bounce buffers, at most one per sub-chunk in flight. Any
	// further regions are parts of the buffers.
	src := sources(ranks, count)
	dst := zeros(ranks, count)
	want := referenceSum(plan, src)
	g.run(plan, reduce.Sum, count, dst, src)
	const maxChannels = 2 * ranks
	const maxBounces = maxChannels * connsPerPeer * pipeline.DefaultDepth
	newRegions := len(observed.regions) - initialRegions
	if test.registers {
		assert.Greater(t, newRegions, maxBounces, "want on-demand registrations")
	} else {
		assert.LessOrEqual(t, newRegions, maxBounces, "want only bounce buffers")
	}

	// The second run reuses the bounce buffers, so it must release all that it registers.
	before := observed.registered()
	g.run(plan, reduce.Sum, count, src, src)
	assert.Equal(t, before, observed.registered(), "bytes registered")

	for rank := range ranks {
		assert.True(t, reducetest.SameBits(dst[rank], want), "rank %d: wrong out-of-place sum", rank)
		assert.True(t, reducetest.SameBits(src[rank], want), "rank %d: wrong in-place sum", rank)
	}
	warned := strings.Contains(log.String(), "too much memory")
	assert.Equal(t, test.warns, warned, "log: %s", &log)
}

// TestUnregisteredWithoutBounceBuffers checks that buffers are registered, although the configuration
// prefers copying, when the pool has no space left for bounce buffers.
func TestUnregisteredWithoutBounceBuffers(t *testing.T) {
	leak.Check(t)
	const ranks, count = 5, 100_000
	plan := planOf(schedule.AllReduce, "pairwise", ranks)
	var transports []*pinningTransport
	g := newUnconnectedGroup(t, ranks, pipeline.Config{RegisterThreshold: -1}, 1, pinning(&transports))
	g.unregistered = true

	// Leave rank 0 so little memory that the scratch buffers, which Connect allocates first, take nearly all of it.
	occupy(t, g.pools[0], mempool.DefaultPoolLimit-2*mempool.MaxBuffer)
	g.connect(plan)
	regionsBefore := len(transports[0].regions)

	data := sources(ranks, count)
	want := rankSum(data)
	g.run(plan, reduce.Sum, count, data, data)

	assert.Greater(t, len(transports[0].regions), regionsBefore, "registrations of rank 0")
	for rank := range data {
		assert.True(t, reducetest.SameBits(data[rank], want), "rank %d: wrong sum", rank)
	}
}

// occupy takes a multiple of mempool.MaxBuffer bytes from pool until the test ends.
func occupy(t *testing.T, pool *mempool.Pool, bytes int) {
	for range bytes / mempool.MaxBuffer {
		scratchBuf, err := pool.Get(mempool.MaxBuffer)
		require.NoError(t, err)
		t.Cleanup(scratchBuf.Release)
	}
}

// TestUnregisteredAfterFailure checks that Drain releases the registrations of a failed run.
func TestUnregisteredAfterFailure(t *testing.T) {
	leak.Check(t)
	const ranks, count = 2, 100_000
	plan := planOf(schedule.AllReduce, "ring", ranks)
	g, transports := newPinningGroup(t, plan, pipeline.Config{RegisterThreshold: 1, SubChunk: unregisteredSubChunk}, 1)

	// Rank 1 never starts, so rank 0 is aborted with its first registrations in place.
	g.runners[1].Abort(errors.New("aborted before the run"))
	go func() {
		awaitBlockedOn(g.runners[0], 1)
		g.runners[0].Abort(errors.New("injected failure"))
	}()
	data := zeros(ranks, count)
	for rank, err := range g.tryRun(plan, reduce.Sum, count, data, data) {
		assert.Error(t, err, "rank %d", rank)
	}

	tr := transports[0]
	during := tr.registered()
	tr.Close()
	g.runners[0].Drain()
	after := tr.registered()

	// Only the windows in flight can have had registrations: 4 windows with 4 sub-chunks of each chunk.
	const maxOnDemand = 4 * 4 * ranks * unregisteredSubChunk
	if released := during - after; released <= 0 || released > maxOnDemand {
		t.Errorf("%d bytes registered after Drain, %d during the run", after, during)
	}
}
