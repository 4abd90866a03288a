package cluster

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/observe"
)

// TestRingOverlapsStages checks that a large AllReduce through host memory is a pipelined ring: a rank
// copies, sends, receives and reduces at the same time.
func TestRingOverlapsStages(t *testing.T) {
	// By default, each message crosses PCIe, and a rank sends and receives 7/8 of the buffer twice.
	t.Run("default", func(t *testing.T) { checkRingOverlapsStages(t, allreduce.GPUDirectRDMA, "staged", 4*7.0/8) })
	t.Run("hosted", func(t *testing.T) { checkRingOverlapsStages(t, allreduce.HostReduction, "hosted", 2) })
}

// checkRingOverlapsStages runs on eight hosts with one GPU each and no GPUDirect RDMA. wantCopied is the number of times that
// the size of the buffer crosses PCIe.
func checkRingOverlapsStages(t *testing.T, path allreduce.GPUPath, wantPath string, wantCopied float64) {
	const size = 256 << 20
	traceDir := t.TempDir()
	hosts := emulator.DGXH100(1).
		With(emulator.GPUDirectFault(emulator.GPUDirectUnsupported), gpuPath(path), emulator.Setenv("RINGO_TRACE_DIR="+traceDir)).
		Times(8)

	o := run(t, emulator.New(t, hosts...), step{Op: allReduce, Bytes: size, Once: true}).steps[0]
	assert.Equal(t, "ring", o[0].Choice.Algorithm)
	assert.Equal(t, "verbs", o[0].Info.Transport)
	assert.Equal(t, wantPath, o[0].Info.GPU.Path)
	assert.InEpsilon(t, wantCopied, o.viaHost(), slack-1)

	records, err := observe.Load(traceDir)
	require.NoError(t, err)
	require.Len(t, records, len(hosts))

	// Where a stage happens to fall depends on the scheduler, so it is enough that one rank shows each pair.
	stages := []observe.Stage{observe.Copying, observe.Sending, observe.Receiving, observe.Reducing}
	for i, first := range stages {
		for _, second := range stages[i+1:] {
			overlaps := func(r *observe.Record) bool { return overlap(largeSpans(r, first), largeSpans(r, second)) }
			assert.True(t, slices.ContainsFunc(records, overlaps), "%v and %v never overlap", first, second)
		}
	}
}

// largeSpans returns the spans of a stage that have at least 1 MiB.
func largeSpans(r *observe.Record, stage observe.Stage) observe.Spans {
	var spans observe.Spans
	for _, s := range r.Spans {
		if s.Stage == stage && s.Bytes >= 1<<20 {
			spans = append(spans, s)
		}
	}
	return spans
}

// overlap reports whether a span of a has some time in common with one of b.
func overlap(a, b observe.Spans) bool {
	return slices.ContainsFunc(a, func(x observe.Span) bool {
		return slices.ContainsFunc(b, func(y observe.Span) bool { return x.Start < y.End && y.Start < x.End })
	})
}
