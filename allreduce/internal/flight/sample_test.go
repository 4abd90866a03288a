package flight_test

import (
	"encoding/json"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/membership"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// sample returns the detailed reply to "ringo status".
func (r *rank) sample() (s observe.Sample, size int) {
	lineages, err := membership.Inspect(r.t.Context(), r.store, time.Minute)
	require.NoError(r.t, err)
	replies, err := membership.InspectInDetail(r.t.Context(), r.store, []membership.Target{{Lineage: lineages[0]}}, time.Minute)
	require.NoError(r.t, err)
	require.NoError(r.t, json.Unmarshal(replies[0], &s))
	return s, len(replies[0])
}

// hangAtDepth blocks until the test ends, below the given number of further calls.
func hangAtDepth(t *testing.T, depth int, arrived *sync.WaitGroup) {
	if depth > 0 {
		hangAtDepth(t, depth-1, arrived)
		return
	}
	arrived.Done()
	<-t.Context().Done()
}

// startHanging starts goroutines with the given number of distinct stacks.
func startHanging(t *testing.T, stacks int) {
	var arrived sync.WaitGroup
	arrived.Add(stacks)
	for depth := range stacks {
		go hangAtDepth(t, depth, &arrived)
	}
	arrived.Wait()
}

func showsHang(s observe.Stack) bool {
	return slices.ContainsFunc(s.Frames, func(f observe.Frame) bool {
		return f.Program && strings.HasSuffix(f.Function, ".hangAtDepth") && strings.HasSuffix(f.File, "sample_test.go") && f.Line > 0
	})
}

func TestSample(t *testing.T) {
	startHanging(t, 1)
	runtime.GC()
	s, _ := newRank(t).start().sample()

	assert.Empty(t, s.Missing)
	assert.Positive(t, s.GC.Cycles)
	assert.Positive(t, s.Uptime)
	assert.True(t, slices.ContainsFunc(s.Stacks, showsHang), "%+v", s.Stacks)

	// The library's own goroutines come last.
	for _, f := range s.Stacks[len(s.Stacks)-1].Frames {
		assert.False(t, f.Program, f.Function)
	}
}

// An openStore stands for one that anybody can read.
type openStore struct{ rendezvous.Store }

func (openStore) InProcess() bool { return false }

func TestNoSampleWithoutAuthentication(t *testing.T) {
	r := newRankWithStore(t, func(s rendezvous.Store) rendezvous.Store { return openStore{s} })
	s, _ := r.start().sample()
	assert.Contains(t, s.Missing, "does not authenticate")
	assert.Equal(t, observe.Sample{Missing: s.Missing}, s)
}

func TestSampleIsBounded(t *testing.T) {
	startHanging(t, 120)
	s, size := newRank(t).start().sample()
	assert.Less(t, size, 130<<10)
	assert.True(t, slices.ContainsFunc(s.Stacks, showsHang))
}

func TestDumpHasSample(t *testing.T) {
	startHanging(t, 1)
	r := newRank(t)
	r.cfg.DumpDir = t.TempDir()
	r.start().abort(1)

	require.EventuallyWithT(t, func(c *assert.CollectT) { // a slow dump continues in the background
		records, err := observe.Load(r.cfg.DumpDir)
		require.NoError(c, err)
		assert.True(c, slices.ContainsFunc(records[0].Sample.Stacks, showsHang))
	}, time.Minute, time.Millisecond)
}
