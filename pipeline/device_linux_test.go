package pipeline_test

import (
	"bytes"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/pipeline"
)

// TestDoneEventFollowsUpload blocks the copy of the result to the device, and lets all other streams
// run until they are idle.
func TestDoneEventFollowsUpload(t *testing.T) {
	for name, cfg := range map[string]pipeline.Config{
		"pipelined": {GPUPath: job.HostReduction},
		"steps":     {GPUPath: job.HostReduction, WorldSize: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testDoneEvent(t, cfg) })
		})
	}
}

func testDoneEvent(t *testing.T, cfg pipeline.Config) {
	const count = 100
	e := elementTypes[0]
	want := bytes.Repeat([]byte{7}, count*e.typ.Size())

	g := newMessageGroup(t, "dr", cfg)
	g.device.BlockUploads = make(chan struct{})
	unblock := sync.OnceFunc(func() { close(g.device.BlockUploads) })
	defer synctest.Wait() // after a failure, the upload must end before the buffers are freed
	defer unblock()

	jobs := make([]*job.Job, len(g.runners))
	results := make([][]byte, len(jobs))
	for rank := range jobs {
		j := g.newJob(t, rank, schedule.AllReduce, "ring", e, count)
		var input []byte
		j.Source, input = g.buffer(t, rank, j.SourceLen)
		j.Result, results[rank] = g.buffer(t, rank, j.ResultLen)
		copy(input, want)
		jobs[rank] = j
	}
	done := make(chan struct{})
	jobs[0].DoneEvent = done

	g.run(t, jobs)
	synctest.Wait()
	completed, err := g.device.QueryEvent(done)
	require.NoError(t, err)
	require.False(t, completed, "the event has completed before the upload")

	unblock()
	<-done
	assert.Equal(t, want, results[0])
}
