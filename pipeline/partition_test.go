package pipeline

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/plantest"
)

// TestPartitionCoversChunks checks that sub-chunks cover each chunk exactly, in whole elements.
func TestPartitionCoversChunks(t *testing.T) {
	for _, test := range []struct{ chunks, elem, count, maxSize int }{
		{chunks: 1, elem: 4, count: 0, maxSize: 64},
		{chunks: 3, elem: 4, count: 1, maxSize: 64},
		{chunks: 4, elem: 8, count: 1000, maxSize: 100},
		{chunks: 7, elem: 2, count: 99999, maxSize: 4096},
		{chunks: 2, elem: 1, count: 1<<20 + 1, maxSize: 256 << 10},
		{chunks: 64, elem: 8, count: 63, maxSize: 64},
	} {
		layout := schedule.Layout{Collective: schedule.AllReduce, Ranks: 2, Chunks: test.chunks, Elem: test.elem, Count: test.count}
		p := newPartition(&layout, subChunkSize(&layout, test.maxSize))
		for chunk := range test.chunks {
			checkCovers(t, &p, chunk, test.maxSize)
		}
	}
}

// checkCovers checks that the sub-chunks of chunk follow each other without a gap, up to its end.
func checkCovers(t *testing.T, p *partition, chunk, maxSize int) {
	covered := 0
	for window := range p.windows {
		for position := range subChunksPerWindow {
			length := p.subChunkLen(chunk, window, position)
			if length == 0 {
				continue
			}

			off := p.subChunkOffset(window, position)
			validLength := length%p.Elem == 0 && length <= max(maxSize, p.Elem)
			if off != covered || !validLength {
				t.Fatalf("%+v: sub-chunk %d of window %d is [%d,+%d), want offset %d", *p.Layout, position, window, off, length, covered)
			}
			covered += length
		}
	}
	require.Equal(t, p.Len(chunk), covered, "%+v: chunk %d", *p.Layout, chunk)
}

// TestSubChunksOfSitePlans checks each bound on the sub-chunks of an AllReduce on two sites.
func TestSubChunksOfSitePlans(t *testing.T) {
	const far = 1 << 30
	for name, test := range map[string]struct{ hosts, chunk, withinSite, inTransit, want int }{
		"the minimum":        {hosts: 8, chunk: 256 << 10, want: 32 << 10},
		"four windows":       {hosts: 8, chunk: 1 << 20, want: 64 << 10},
		"the configured one": {hosts: 8, chunk: 64 << 20, want: DefaultSubChunk},
		"two whole windows":  {hosts: 8, chunk: 1 << 20, withinSite: 3 * 96 << 10, want: 128 << 10},
		"one window":         {hosts: 8, chunk: 512 << 10, withinSite: 3 * 96 << 10, want: 128 << 10},
		"scratch memory":     {hosts: 256, chunk: 64 << 20, want: 16 << 10},
		"distant sites":      {hosts: 8, chunk: 1 << 20, inTransit: far, want: 64 << 10},

		// Sites of two hosts stall.
		"short stalls":          {hosts: 4, chunk: 1 << 20, inTransit: 32 << 10, want: 64 << 10},
		"longer stalls":         {hosts: 4, chunk: 1 << 20, inTransit: 64 << 10, want: 128 << 10},
		"long stalls":           {hosts: 4, chunk: 1 << 20, inTransit: far, want: 256 << 10},
		"the longest window":    {hosts: 4, chunk: 4 << 20, inTransit: far, want: 1 << 20},
		"two equal windows":     {hosts: 4, chunk: 4<<20 + 32<<10, inTransit: far, want: 516 << 10},
		"stalls in a long call": {hosts: 4, chunk: 64 << 20, inTransit: 256 << 10, want: 512 << 10},
	} {
		sched := twoSites(t, schedule.AllReduce, "hierarchical-sites", test.hosts)
		layout := sched.Layout(1, test.hosts*test.chunk)
		cfg := Config{SubChunk: DefaultSubChunk, InTransit: test.inTransit, InTransitWithinSite: test.withinSite}
		assert.Equal(t, test.want, cfg.fineSubChunkSize(sched, &layout, false), name)
	}
}

// twoSites returns the schedule of an algorithm for hosts that alternate between two sites.
func twoSites(t *testing.T, c schedule.Collective, algorithm string, hosts int) *schedule.Schedule {
	shape := schedule.Shape{Ranks: hosts}
	for host := range hosts {
		shape.Hosts = append(shape.Hosts, []int{host})
		shape.Sites = append(shape.Sites, fmt.Sprint(host%2))
	}

	sched, err := schedule.Lookup(c, algorithm, shape)
	require.NoError(t, err)
	return sched
}

// TestNoWindowForOneElement has a first chunk that is one element longer than the others.
func TestNoWindowForOneElement(t *testing.T) {
	sched := twoSites(t, schedule.AllReduce, "hierarchical-sites", 4)
	layout := sched.Layout(1, 1<<20+1)
	cfg := Config{SubChunk: DefaultSubChunk, InTransit: 1 << 30}

	part := newPartition(&layout, cfg.fineSubChunkSize(sched, &layout, false))
	assert.Equal(t, 1, part.windows)
}

// TestOneWindowWithLocalRanks has hosts with two ranks, whose sub-chunks would be smaller on a single ring of hosts.
func TestOneWindowWithLocalRanks(t *testing.T) {
	shape := schedule.Shape{Ranks: 8, Hosts: plantest.HostsOf(8, 2), Sites: strings.Fields("a a a a b b b b"), Shared: true}
	sched, err := schedule.Lookup(schedule.AllReduce, "hierarchical-sites", shape)
	require.NoError(t, err)
	layout := sched.Layout(1, 4<<20)
	cfg := Config{SubChunk: DefaultSubChunk, InTransit: 1 << 30}

	part := newPartition(&layout, cfg.fineSubChunkSize(sched, &layout, false))
	assert.Equal(t, 1, part.windows)
}

// TestDepthOnSockets checks that only a flow whose gateways hold several windows takes more scratch memory for its depth.
func TestDepthOnSockets(t *testing.T) {
	cfg := Config{Depth: DefaultDepth, Outstanding: 1 << 30}
	depthOf := func(c schedule.Collective, algorithm string, windows int) int {
		p, err := program.Compile(twoSites(t, c, algorithm, 6), 0)
		require.NoError(t, err)

		layout := p.Schedule.Layout(1, 1<<20)
		return cfg.depthFor(p, &partition{Layout: &layout, subChunkSize: DefaultSubChunk, windows: windows}, true)
	}

	assert.Equal(t, maxDepth, depthOf(schedule.AllReduce, "hierarchical-sites", 2))
	assert.Equal(t, DefaultDepth, depthOf(schedule.AllReduce, "hierarchical-sites", 1))
	assert.Equal(t, DefaultDepth, depthOf(schedule.AllGather, "hierarchical-sites", 2))
	assert.Equal(t, DefaultDepth, depthOf(schedule.AllReduce, "hierarchical", 2))
}

func TestSubChunksOfChains(t *testing.T) {
	const tenGigabits = 6250 // bytes in 5 µs
	tests := []struct {
		collective                      schedule.Collective
		ranks, bytes, messageCost, want int
	}{
		{schedule.Scan, 8, 3 << 20, tenGigabits, 52 << 10},
		{schedule.Reduce, 8, 3 << 20, tenGigabits, 52 << 10},
		{schedule.Scan, 8, 3 << 20, 4 * tenGigabits, 108 << 10},
		{schedule.Scan, 64, 3 << 20, tenGigabits, 32 << 10},
		{schedule.Scan, 8, 1 << 30, tenGigabits, DefaultSubChunk},
		{schedule.Scan, 2, 3 << 20, tenGigabits, DefaultSubChunk},
		{schedule.Scan, 8, 4 << 20, 0, DefaultSubChunk},
		{schedule.AllReduce, 8, 4 << 20, tenGigabits, DefaultSubChunk},
	}
	for _, test := range tests {
		sched, err := schedule.Lookup(test.collective, "chain", schedule.Shape{Ranks: test.ranks})
		require.NoError(t, err)
		layout := sched.Layout(4, test.bytes/4)

		cfg := Config{SubChunk: DefaultSubChunk, MessageCost: test.messageCost}
		assert.Equal(t, test.want, cfg.fineSubChunkSize(sched, &layout, false), "%+v", test)
	}
}
