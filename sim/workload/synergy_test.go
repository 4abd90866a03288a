package workload_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/workload"
)

// TestSynergy checks that a job's duration and resource demands are derived from its model.
func TestSynergy(t *testing.T) {
	trace, err := workload.Read(strings.NewReader("3,res18,12.5,2400,1\n"), "")
	require.NoError(t, err)
	assert.Equal(t, "synergy", trace.Format)
	assert.Equal(t, sim.Job{
		ID:                3,
		Model:             "res18",
		Submit:            12500 * time.Millisecond,
		Steps:             2400,
		GPUs:              1,
		Duration:          640 * time.Second, // 2,400 steps of 0.64 s, with a speedup of 2.4
		CPUs:              9,
		MemoryGB:          62.5,
		ProportionalSpeed: 1 / 2.4,
	}, *trace.Jobs[0].Job)

	_, err = workload.Read(strings.NewReader("0,tetris,0,1,1\n"), "synergy")
	assert.ErrorContains(t, err, "alexnet")
}
