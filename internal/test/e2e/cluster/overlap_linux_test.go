package cluster

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/observe"
)

var update = flag.Bool("update", false, "make TestRingPicture draw the timeline in docs/guides/cuda.md")

// ringHosts returns eight hosts with one GPU each and no GPUDirect RDMA.
func ringHosts(changes ...emulator.Change) []emulator.Host {
	return emulator.DGXH100(1).With(emulator.GPUDirectFault(emulator.GPUDirectUnsupported)).With(changes...).Times(8)
}

// TestRingOverlapsStages checks that a large AllReduce through host memory is a pipelined ring: a rank
// copies, sends, receives and reduces at the same time, and the data crosses PCIe once in each direction.
func TestRingOverlapsStages(t *testing.T) {
	const size = 256 << 20
	traceDir := t.TempDir()
	hosts := ringHosts(emulator.Setenv("RINGO_TRACE_DIR=" + traceDir))

	o := run(t, emulator.New(t, hosts...), step{Op: allReduce, Bytes: size, Once: true}).steps[0]
	assert.Equal(t, "ring", o[0].Choice.Algorithm)
	assert.Equal(t, "verbs", o[0].Info.Transport)
	assert.Equal(t, "hosted", o[0].Info.GPU.Path)
	assert.InEpsilon(t, 2, o.viaHost(), slack-1)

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

// TestRingPicture draws the collective of TestRingOverlapsStages.
func TestRingPicture(t *testing.T) {
	if !*update {
		t.Skip("run with -update to draw the picture")
	}

	drawn := filepath.Join(t.TempDir(), "timeline.svg")
	arbench(t, emulator.New(t, ringHosts()...), "--device cuda --sizes 256M --timeline "+drawn)
	svg, err := os.ReadFile(drawn)
	require.NoError(t, err)

	// The picture may be shown without the text around it.
	title := []byte("Sub-chunks on rank 0")
	require.True(t, bytes.Contains(svg, title), "the title has changed")
	svg = bytes.Replace(svg, title, []byte("EMULATED: rank 0"), 1)
	require.NoError(t, os.WriteFile("../../../../docs/img/emulated-ring.svg", svg, 0o644))
}
