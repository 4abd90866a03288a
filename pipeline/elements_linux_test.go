package pipeline_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// An elementType is an opaque type with an operator that keeps the lexicographically larger
// element. The result is wrong if the engine splits an element.
type elementType struct {
	typ reduce.Type
	op  reduce.Op
}

func newElementType[T any]() elementType {
	typ := reduce.TypeOf[T]()
	op := reduce.Func("largest", true, func(in, inout []T) {
		keepLargest(mem.Of(in).Bytes(), mem.Of(inout).Bytes(), typ.Size())
	})
	return elementType{typ: typ, op: op}
}

// keepLargest replaces each element of inout, of size bytes, with that of in if it is larger.
func keepLargest(in, inout []byte, size int) {
	for off := 0; off < len(in); off += size {
		candidate, current := in[off:off+size], inout[off:off+size]
		if bytes.Compare(candidate, current) > 0 {
			copy(current, candidate)
		}
	}
}

// elementTypes has sizes that divide no power of two, and one large size that is a power of two.
var elementTypes = []elementType{
	newElementType[[3]byte](),
	newElementType[[3]int32](),
	newElementType[[3]int64](),
	newElementType[[625]int64](),
	newElementType[[16<<10 - 1]byte](),
	newElementType[[16 << 10]byte](),
}

// The kinds of memory that a rank's buffers can have. A string of these letters describes a group. The
// fourth kind, 'r', is registered with the transport but not shared.
const (
	sharedMemory       = 's'
	unregisteredMemory = 'u'
	deviceMemory       = 'd'
)

// An elementGroup runs collectives on opaque elements.
type elementGroup struct {
	runners    []*pipeline.Runner
	transports []transport.Transport
	memory     string // one letter per rank; see sharedMemory
	device     *reducetest.Device
	cma        *fakeCMA // may be nil
}

// newMessageGroup returns an elementGroup whose ranks send messages.
func newMessageGroup(t *testing.T, memory string, cfg pipeline.Config) *elementGroup {
	device := newFakeDevice(t) // first, so that it is closed last
	g := newUnconnectedGroup(t, len(memory), cfg, 1, nil)
	return &elementGroup{runners: g.runners, transports: g.transports, memory: memory, device: device}
}

// newSharedMemoryGroup returns an elementGroup whose ranks are local.
func newSharedMemoryGroup(t *testing.T, memory string, cfg pipeline.Config) *elementGroup {
	device := newFakeDevice(t) // first, so that it is closed last
	g := newLocalGroup(t, len(memory), hideNone, true, cfg)
	return &elementGroup{runners: g.runners, transports: g.transports, memory: memory, device: device, cma: g.cma}
}

func newFakeDevice(t *testing.T) *reducetest.Device {
	device := reducetest.NewDevice("gpu")
	t.Cleanup(func() { assert.NoError(t, device.Close()) })
	return device
}

// buffer returns a buffer of n bytes for rank and a host view of it.
func (g *elementGroup) buffer(t *testing.T, rank, n int) (job.Buffer, []byte) {
	if n == 0 {
		return job.Buffer{}, nil
	}
	kind := g.memory[rank]
	if kind == deviceMemory {
		m, err := g.device.Alloc(n)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, g.device.Free(m)) })
		return job.Buffer{Region: &staging.Unregistered{M: m}}, g.device.Host(m)
	}

	m := mem.Of(make([]int64, n/8+1)).Slice(0, n) // aligned for every element type
	if g.cma != nil {
		g.cma.private[m.Address()] = m.Bytes()
		t.Cleanup(func() { delete(g.cma.private, m.Address()) })
	}
	if kind == unregisteredMemory {
		return job.Buffer{Region: &staging.Unregistered{M: m}, Host: m.Bytes()}, m.Bytes()
	}

	region, err := g.transports[rank].Register(m)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, region.Close()) })
	if kind == sharedMemory {
		return job.Buffer{Region: region, Shared: region, Host: m.Bytes()}, m.Bytes()
	}
	return job.Buffer{Region: region, Host: m.Bytes()}, m.Bytes()
}

// newJob returns rank's prepared job, without buffers.
func (g *elementGroup) newJob(t *testing.T, rank int, c schedule.Collective, algorithm string, e elementType, count int) *job.Job {
	p := compilePlan(t, planOf(c, algorithm, len(g.runners)), rank, g.runners[rank].Selector(), count*e.typ.Size())
	j := &job.Job{Program: p, Layout: p.Schedule.Layout(e.typ.Size(), count), OnDevice: g.memory[rank] == deviceMemory}
	if c.Reduces() {
		reducer, err := e.op.Reducer(e.typ)
		require.NoError(t, err)
		j.Reducer = reducer
	}
	j.Prepare()
	return j
}

// run runs one job on each rank. The first failure cancels the others.
func (g *elementGroup) run(t *testing.T, jobs []*job.Job) {
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(time.Minute))
	defer cancel()

	errs := make([]error, len(jobs))
	var wg sync.WaitGroup
	for rank, j := range jobs {
		wg.Go(func() {
			errs[rank] = selectAndRun(ctx, g.runners[rank], j)
			if errs[rank] != nil {
				cancel()
			}
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
}

// check runs an AllReduce, Reduce, ReduceScatter or Broadcast and verifies every result.
func (g *elementGroup) check(t *testing.T, c schedule.Collective, algorithm string, e elementType, count int) {
	ranks := len(g.runners)
	jobs := make([]*job.Job, ranks)
	inputs := make([][]byte, ranks)
	results := make([][]byte, ranks)
	for rank := range ranks {
		j := g.newJob(t, rank, c, algorithm, e, count)
		j.Source, inputs[rank] = g.buffer(t, rank, j.SourceLen)
		j.Result, results[rank] = g.buffer(t, rank, j.ResultLen)
		jobs[rank] = j

		random := rand.NewChaCha8([32]byte{byte(rank), byte(c), byte(count)})
		_, _ = random.Read(inputs[rank])
	}

	// In a Broadcast, only rank 0 has an input.
	want := slices.Clone(inputs[0])
	for _, input := range inputs[1:] {
		keepLargest(input, want, e.typ.Size())
	}

	g.run(t, jobs)
	for rank, got := range results {
		off := 0
		if c == schedule.ReduceScatter {
			off = rank * len(got)
		}
		require.True(t, bytes.Equal(want[off:][:len(got)], got), "rank %d: wrong result", rank)
	}
}

// checkReductions runs every element type with one element and with chunks just over chunkSize.
func (g *elementGroup) checkReductions(t *testing.T, algorithm string, chunkSize int) {
	for _, e := range elementTypes {
		for _, c := range []schedule.Collective{schedule.AllReduce, schedule.ReduceScatter, schedule.Reduce} {
			large := chunkSize/e.typ.Size() + 1
			if !c.HasBlocks() { // the count covers all chunks; make them uneven
				large = large*len(g.runners) + 1
			}

			for _, count := range []int{1, large} {
				name := fmt.Sprintf("%v/%s/%dx%dB", c, algorithm, count, e.typ.Size())
				passed := t.Run(name, func(t *testing.T) { g.check(t, c, algorithm, e, count) })
				if !passed {
					t.FailNow() // the runners are unusable after an error
				}
			}
		}
	}
}

// An elementCase describes a group, and the chunk size in bytes that exercises the named path in it.
type elementCase struct {
	memory    string // see sharedMemory
	cfg       pipeline.Config
	chunkSize int
}

// TestElementSizesInMessages covers sub-chunks, scratch buffers, bounce buffers, on-demand registration,
// steps and host reduction of device buffers.
func TestElementSizesInMessages(t *testing.T) {
	testenv.Long(t)
	for name, test := range map[string]elementCase{
		"default":          {"ru", pipeline.Config{}, 140 << 10},
		"small sub-chunks": {"rud", pipeline.Config{SubChunk: 4096}, 70 << 10},
		"on demand":        {"uu", pipeline.Config{SubChunk: 4096, RegisterThreshold: 1}, 70 << 10},
		"bruck":            {"rudd", pipeline.Config{GPUPath: job.HostStaging}, 6 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			test.cfg.WorldSize = len(test.memory) // lets small calls run as steps
			g := newMessageGroup(t, test.memory, test.cfg)
			for _, algorithm := range []string{"ring", "pairwise", "flat"} {
				g.checkReductions(t, algorithm, test.chunkSize)
			}
		})
	}
}

// TestElementSizesInSharedMemory covers the windows of staged and of lent chunks.
func TestElementSizesInSharedMemory(t *testing.T) {
	testenv.Long(t)
	for name, test := range map[string]elementCase{
		"lent":          {"sss", pipeline.Config{}, 140 << 10},
		"staged pair":   {"rr", pipeline.Config{}, 260 << 10},
		"mixed":         {"rsr", pipeline.Config{}, 300 << 10},
		"many ranks":    {strings.Repeat("r", 17), pipeline.Config{}, 1 << 10},
		"devices":       {"dd", pipeline.Config{}, 520 << 10},
		"mixed devices": {"drs", pipeline.Config{}, 70 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			g := newSharedMemoryGroup(t, test.memory, test.cfg)
			g.checkReductions(t, "direct", test.chunkSize)
		})
	}
}

// TestMoveHugeElement checks that an element larger than any scratch buffer is moved in sub-chunks.
func TestMoveHugeElement(t *testing.T) {
	const size = mempool.MaxBuffer + 1
	g := newMessageGroup(t, "ud", pipeline.Config{})
	g.check(t, schedule.Broadcast, "flat", elementType{typ: reduce.TypeOf[[size]byte]()}, 1)

	const subChunk = 4096
	sched := planOf(schedule.Broadcast, "flat", 2).Schedule()
	assert.Equal(t, subChunk, pipeline.MaxMessageSize(sched, size, size, subChunk, 0))
}
