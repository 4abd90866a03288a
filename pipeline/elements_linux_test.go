package pipeline_test

import (
	"bytes"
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
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/pipeline/internal/intranode"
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
	return elementType{reduce.TypeOf[T](), reduce.Func("largest", true, func(in, inout []T) {
		keepLargest(mem.Of(in).Bytes(), mem.Of(inout).Bytes(), reduce.TypeOf[T]().Size())
	})}
}

func keepLargest(in, inout []byte, size int) {
	for i := 0; i < len(in); i += size {
		if a, b := in[i:i+size], inout[i:i+size]; bytes.Compare(a, b) > 0 {
			copy(b, a)
		}
	}
}

var elementTypes = []elementType{
	newElementType[[3]byte](),
	newElementType[[3]int32](),
	newElementType[[3]int64](),
	newElementType[[625]int64](),
	newElementType[[16<<10 - 1]byte](),
	newElementType[[16 << 10]byte](),
}

// An elementGroup runs collectives on opaque elements.
type elementGroup struct {
	runners []*pipeline.Runner
	trs     []transport.Transport
	memory  string // one letter per rank: 's'hared, 'r'egistered, 'u'nregistered or 'd'evice
	device  *reducetest.Device
	cma     *fakeCMA // may be nil
}

// buffer returns a buffer of n bytes for rank and a host view of it.
func (g *elementGroup) buffer(t *testing.T, rank, n int) (job.Buffer, []byte) {
	if n == 0 {
		return job.Buffer{}, nil
	}
	if g.memory[rank] == 'd' {
		m, err := g.device.Alloc(n)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, g.device.Free(m)) })
		return job.Buffer{Region: &staging.Unregistered{M: m}}, g.device.Host(m)
	}
	m := mem.Of(make([]int64, n/8+1)).Slice(0, n)
	if g.cma != nil {
		g.cma.private[m.Address()] = m.Bytes()
		t.Cleanup(func() { delete(g.cma.private, m.Address()) })
	}
	if g.memory[rank] == 'u' {
		return job.Buffer{Region: &staging.Unregistered{M: m}}, m.Bytes()
	}
	region, err := g.trs[rank].Register(m)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, region.Close()) })
	if g.memory[rank] == 's' {
		return job.Buffer{Region: region, Shared: region}, m.Bytes()
	}
	return job.Buffer{Region: region}, m.Bytes()
}

// check runs an AllReduce, Reduce, ReduceScatter or Broadcast and verifies every result.
func (g *elementGroup) check(t *testing.T, c schedule.Collective, algorithm string, e elementType, count int) {
	ranks, size := len(g.runners), e.typ.Size()
	compile := func(name string, rank int) *program.Program {
		p, err := program.Compile(planOf(c, name, ranks).Schedule(), rank)
		require.NoError(t, err)
		return p
	}
	jobs, results := make([]*pipeline.Job, ranks), make([][]byte, ranks)
	var want []byte
	for rank := range ranks {
		p := compile(algorithm, rank)
		j := &pipeline.Job{Program: p, Layout: p.Schedule.Layout(size, count), OnDevice: g.memory[rank] == 'd'}
		if slices.Contains(schedule.Names(c), algorithm+"-pull") {
			j.Pull = compile(algorithm+"-pull", rank)
		}
		if c.Reduces() {
			var err error
			j.Reducer, err = e.op.Reducer(e.typ)
			require.NoError(t, err)
		}
		j.Prepare(pipeline.MaxEagerSize)
		var input []byte
		j.Source, input = g.buffer(t, rank, j.SourceLen)
		j.Result, results[rank] = g.buffer(t, rank, j.ResultLen)
		_, _ = rand.NewChaCha8([32]byte{byte(rank), byte(c), byte(count)}).Read(input)
		if rank == 0 {
			want = slices.Clone(input)
		} else {
			keepLargest(input, want, size)
		}
		jobs[rank] = j
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	errs := make([]error, ranks)
	var wg sync.WaitGroup
	for rank, j := range jobs {
		wg.Go(func() {
			if errs[rank] = g.runners[rank].Run(ctx, j); errs[rank] != nil {
				cancel()
			}
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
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
			if !c.HasBlocks() {
				large = large*len(g.runners) + 1
			}
			for _, count := range []int{1, large} {
				name := fmt.Sprintf("%v/%s/%dx%dB", c, algorithm, count, e.typ.Size())
				if !t.Run(name, func(t *testing.T) { g.check(t, c, algorithm, e, count) }) {
					t.FailNow() // the runners are unusable after an error
				}
			}
		}
	}
}

func newFakeDevice(t *testing.T) *reducetest.Device {
	d := reducetest.NewDevice("gpu")
	t.Cleanup(func() { assert.NoError(t, d.Close()) })
	return d
}

// TestElementSizesInMessages covers sub-chunks, slots, bounce buffers, on-demand registration, the
// eager protocols and host reduction of device buffers.
func TestElementSizesInMessages(t *testing.T) {
	for name, c := range map[string]struct {
		memory    string
		cfg       pipeline.Config
		chunkSize int
	}{
		"default":          {"ru", pipeline.Config{}, 140 << 10},
		"small sub-chunks": {"rud", pipeline.Config{SubChunk: 4096}, 70 << 10},
		"on demand":        {"uu", pipeline.Config{SubChunk: 4096, RegisterThreshold: 1}, 70 << 10},
		"bruck":            {"rudd", pipeline.Config{GPUPath: pipeline.HostStaging}, 6 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			device := newFakeDevice(t)
			c.cfg.WorldSize = len(c.memory)
			r := newUnconnectedGroup(t, len(c.memory), c.cfg, 1, nil)
			g := &elementGroup{runners: r.runners, trs: r.trs, memory: c.memory, device: device}
			for _, algorithm := range []string{"ring", "pairwise", "flat"} {
				g.checkReductions(t, algorithm, c.chunkSize)
			}
		})
	}
}

// TestElementSizesInSharedMemory covers tiles, staging blocks and CMA scratch memory. A block of
// 4096 bytes is too small for the larger elements.
func TestElementSizesInSharedMemory(t *testing.T) {
	for name, c := range map[string]struct {
		memory    string
		cfg       pipeline.Config
		chunkSize int
	}{
		"zero copy":          {"sss", pipeline.Config{}, 40 << 10},
		"large blocks":       {"rsr", pipeline.Config{CopyStrategy: intranode.LargeBlocks}, 100 << 10},
		"small blocks":       {"rrr", pipeline.Config{CopyStrategy: intranode.SmallBlocks}, 40 << 10},
		"tiny blocks":        {"rsr", pipeline.Config{StagingBlock: 4096}, 20 << 10},
		"many ranks":         {"rrrrrrrrrrrrrrrrr", pipeline.Config{}, 1 << 10},
		"cma":                {"rr", pipeline.Config{CopyStrategy: intranode.CMA}, 260 << 10},
		"devices":            {"dd", pipeline.Config{}, 520 << 10},
		"tiny blocks, mixed": {"drs", pipeline.Config{StagingBlock: 4096}, 20 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			device := newFakeDevice(t)
			r := newLocalGroup(t, len(c.memory), func(int) bool { return false }, true, c.cfg)
			g := &elementGroup{runners: r.runners, trs: r.trs, memory: c.memory, device: device, cma: r.kernel}
			g.checkReductions(t, "direct", c.chunkSize)
		})
	}
}

// TestMoveHugeElement checks that an element larger than any slot is moved in sub-chunks.
func TestMoveHugeElement(t *testing.T) {
	device := newFakeDevice(t)
	r := newUnconnectedGroup(t, 2, pipeline.Config{}, 1, nil)
	g := &elementGroup{runners: r.runners, trs: r.trs, memory: "ud", device: device}
	g.check(t, schedule.Broadcast, "flat", elementType{typ: reduce.TypeOf[[mem.MaxSlot + 1]byte]()}, 1)

	s := planOf(schedule.Broadcast, "flat", 2).Schedule()
	assert.Equal(t, 4096, pipeline.MaxMessageSize(s, mem.MaxSlot+1, mem.MaxSlot+1, 4096))
}
