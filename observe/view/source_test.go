package view

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/diagnose"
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
	require.Len(t, s.Findings, 1)
	assert.Contains(t, s.Findings[0].Text, "The times of node2 could not be aligned with those of node0")

	arrows := newJobTimeline(s).Arrows
	require.Len(t, arrows, 1)
	assert.LessOrEqual(t, arrows[0].Start, arrows[0].End)
}
