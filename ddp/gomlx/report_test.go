package gomlx_test

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/ddp"
	"github.com/ringo-ccl/ringo/ddp/gomlx"
)

// TestSchedulerPreempts plays the scheduler of a program that has no code for one.
func TestSchedulerPreempts(t *testing.T) {
	const batches = 1 << 30
	inLoop := func(p *program) error {
		_, err := p.RunSteps(p.ringo.Sample(p.Loop, must(ddp.NewSampler(50, 8, 1)), load), batches)
		return err
	}
	byTrainStep := func(p *program) (err error) {
		for err == nil {
			err = p.iteration(span(0, 8))
		}
		return err
	}

	t.Run("loop", func(t *testing.T) { testPreemption(t, options{}, inLoop, batches) })
	t.Run("accumulation", func(t *testing.T) {
		skipOnXLA(t)
		testPreemption(t, options{accumulate: 4}, inLoop, batches/4)
	})
	t.Run("TrainStep", func(t *testing.T) {
		skipOnXLA(t)
		testPreemption(t, options{}, byTrainStep, 0)
	})
}

// testPreemption revokes the lease after the first batch. The reports must give wantSteps as the job's length.
func testPreemption(t *testing.T, o options, train func(*program) error, wantSteps int) {
	lease := t.TempDir()
	grantFile := filepath.Join(lease, "granted")
	reportFile := filepath.Join(lease, "reports")
	require.NoError(t, os.WriteFile(grantFile, nil, 0o600))
	require.NoError(t, os.WriteFile(reportFile, nil, 0o600))
	t.Setenv("RINGO_LEASE_DIR", lease)

	o.checkpoint = t.TempDir()
	o.afterBatch = func(*program) { assert.NoError(t, os.RemoveAll(grantFile)) }
	var firstMetrics []float64
	onRanks(t, 2, func(b *gomlx.Backend) {
		p := must(resumeProgram(b, o))
		require.ErrorIs(t, train(p), ddp.ErrStopped)
		if b.Job().Rank() == 0 {
			firstMetrics = p.metrics[0] // nil without a loop
		}
	})

	reports := readReports(reportFile)
	first := slices.IndexFunc(reports, func(r leaseReport) bool { return !math.IsNaN(r.Loss) })
	require.GreaterOrEqual(t, first, 0, "no loss in %v", reports)
	assert.Positive(t, reports[first].Loss)
	assert.Equal(t, wantSteps, reports[first].Steps)
	if firstMetrics != nil {
		assert.Equal(t, firstMetrics[0], reports[first].Loss)
	}

	last := reports[len(reports)-1]
	assert.Equal(t, "saved", last.Kind)
	assert.Equal(t, savedStep(o.checkpoint), last.Step)
	assert.Equal(t, wantSteps, last.Steps)
}

// A leaseReport is a line that a job has written for its scheduler.
type leaseReport struct {
	Kind        string
	Step, Steps int
	Loss        float64
}

func readReports(file string) []leaseReport {
	var reports []leaseReport
	for line := range strings.Lines(string(must(os.ReadFile(file)))) {
		var r leaseReport
		must(fmt.Sscanf(line, "%s at step %d of %d with loss %g", &r.Kind, &r.Step, &r.Steps, &r.Loss))
		reports = append(reports, r)
	}
	return reports
}
