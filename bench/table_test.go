package bench

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/observe"
)

// withStages returns a report of one 64 MiB call in which only the given stages were active.
func withStages(active ...observe.Stage) *Report {
	p := pipelineOf(make([]float64, 2+2*observe.StageCount), 1)
	for _, stage := range active {
		p.Stages[stage].Time = 12345.6
		p.Stages[stage].Bytes = 96 << 20
	}
	r := NewReport(sampleSetup(4))
	r.Add(Result{Collective: string(AllReduce), Size: 64 << 20, Count: 16 << 20, Pipeline: p})
	return r
}

func TestStageTable(t *testing.T) {
	overTCP := withStages(observe.Sending, observe.Receiving, observe.Reducing)
	assert.Regexp(t, `size +register +bytes +copy +bytes +send +bytes +receive +bytes +reduce +bytes +overlap\n`,
		string(formatTable(overTCP, 110)))
	assert.Regexp(t, `size +register +copy +send +receive +reduce +overlap\n`, string(formatTable(overTCP, 80)))

	sharedMemory := string(formatTable(withStages(observe.Fetching), 0))
	assert.Regexp(t, `reduce +bytes +fetch +bytes +overlap\n`, sharedMemory)
	assert.Contains(t, sharedMemory, "# fetch: copying between")
	assert.NotContains(t, sharedMemory, "deregister")
}

func TestSizeRoundedToZero(t *testing.T) {
	r := sampleReport(4) // has an AllReduce of 0 elements and a barrier
	assert.NotContains(t, string(formatTable(r, 0)), "0 elements", "size 0 was requested")

	r.Config.MinBytes = 2
	table := string(formatTable(r, 0))
	assert.Equal(t, 1, strings.Count(table, "0 elements"))
	assert.Contains(t, table, "# Rounded to 0 elements: 1 row,")
}

func TestNotesAppearOnce(t *testing.T) {
	var text strings.Builder
	table := NewTable(&text, 0)
	table.Header(sampleSetup(4))
	table.Title("sendrecv")
	assert.Contains(t, text.String(), "separate buffers")

	table.Title("alltoall")
	table.Title("sendrecv")
	assert.Equal(t, 1, strings.Count(text.String(), "separate buffers"))
	assert.Equal(t, 1, strings.Count(text.String(), "Each rank sends"))
}
