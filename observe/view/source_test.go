package view

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
	"github.com/ringo-ccl/ringo/observe"
)

func TestSourceWarnsOfUnalignedHosts(t *testing.T) {
	var records []*observe.Record
	for rank, host := range []string{"node0", "node1", "node2"} {
		r := newRecord("world", []int{0, 1, 2}, rank, 2000)
		r.Group.Host = host
		records = append(records, r)
	}
	records[0].Operations = []observe.Operation{{Name: observe.Send, Seq: 1, Peer: 1, Start: 1000, End: 1010}}
	records[1].Operations = []observe.Operation{{Name: observe.Recv, Seq: 1, Peer: 0, Start: 500, End: 510}}

	s := newDiagnosedSource("test", diagnose.FromRecords(records))
	require.Len(t, s.Notes, 2)
	assert.Contains(t, s.Notes[1], "The times of node2 could not be aligned with those of node0")

	arrows := newJobTimeline(s).Arrows
	require.Len(t, arrows, 1)
	assert.LessOrEqual(t, arrows[0].Start, arrows[0].End)
}

func TestSourceHasNotesOfStatus(t *testing.T) {
	r := newRecord("world", []int{0}, 0, 2000)
	r.CPUWait = 10
	report := diagnose.FromRecords([]*observe.Record{r})

	notes := newDiagnosedSource("test", report).Notes
	require.Len(t, notes, 2)
	assert.Equal(t, diagnose.NoFault, notes[0])
	assert.Contains(t, notes[1], "overloaded")

	status := strings.Join(strings.Fields(report.String()), " ")
	for _, note := range notes {
		assert.Contains(t, status, note)
	}
}

func TestFilesWithOneNameStayOpen(t *testing.T) {
	results, err := os.ReadFile("testdata/vs.json")
	require.NoError(t, err)

	var v Viewer
	for range 3 {
		require.NoError(t, v.addFile("a.json", results))
	}
	var names []string
	for _, s := range v.state().Sources {
		names = append(names, s.Name)
	}
	assert.Equal(t, []string{"a.json (3)", "a.json (2)", "a.json"}, names)

	for range maxSources {
		require.NoError(t, v.addFile("b.json", results))
	}
	assert.Len(t, v.state().Sources, maxSources)
	assert.Equal(t, 3, v.state().Closed)
}

func TestNamesTellRunsApart(t *testing.T) {
	noon := time.Date(2025, 1, 2, 12, 0, 0, 0, time.Local)
	for _, test := range []struct{ file, job, want string }{
		{"world-rank0.ringo.json", "run17", "job run17 at 2025-01-02 12:00:00"},
		{"world-rank0.ringo.json", "", "job at 2025-01-02 12:00:00"},
		{"dump.json", "run17", "dump.json, job run17 at 2025-01-02 12:00:00"},
	} {
		r := newRecord("world", []int{0}, 0, observe.Time(noon.UnixNano()))
		r.Group.Job = test.job
		path := storedtest.TempFile(t, test.file, encode(t, []*observe.Record{r}))

		var v Viewer
		require.NoError(t, v.Open(path))
		assert.Equal(t, test.want, filepath.Base(v.state().Sources[0].Name))
	}
}

func TestAddRecordsReplaces(t *testing.T) {
	var v Viewer
	v.AddRecords("job", hungGrid())
	v.AddRecords("job", hungGrid())
	require.Len(t, v.state().Sources, 1)
	assert.Equal(t, "job", v.state().Sources[0].Name)
}
