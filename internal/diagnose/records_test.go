package diagnose_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

const (
	second = 1000 * ms
	// now is the time of the records of newGroup.
	now = 1000 * second
)

// A group holds the records of all ranks. Its methods change them and return the group.
type group []*observe.Record

// newGroup returns a group of idle ranks without a history. Launch rank r runs on the host node<r>.
func newGroup(name string, launchRanks ...int) (g group) {
	for rank, launchRank := range launchRanks {
		g = append(g, &observe.Record{Time: now, Group: observe.Group{
			ID:          name,
			Name:        name,
			Generation:  1,
			Rank:        rank,
			Size:        len(launchRanks),
			Host:        fmt.Sprint("node", launchRank),
			LaunchRank:  launchRank,
			LaunchRanks: launchRanks,
			Subgroup:    name != "world",
		}})
	}
	return g
}

func world(size int) group { return newGroup("world", upTo(size)...) }

func upTo(n int) []int {
	ranks := make([]int, n)
	for rank := range ranks {
		ranks[rank] = rank
	}
	return ranks
}

// with calls change for the given ranks, or for all if there are none.
func (g group) with(change func(*observe.Record), ranks ...int) group {
	for _, r := range g {
		if len(ranks) == 0 || slices.Contains(ranks, r.Group.Rank) {
			change(r)
		}
	}
	return g
}

// without removes the records of ranks.
func (g group) without(ranks ...int) group {
	return slices.DeleteFunc(g, func(r *observe.Record) bool { return slices.Contains(ranks, r.Group.Rank) })
}

// noPeer is the peer of a rank that does not wait for one.
const noPeer = -1

// inBarrier makes rank wait for peer in the first collective, since 5 s ago.
func (g group) inBarrier(rank, peer int) group {
	g[rank].Collectives = 1
	return g.running(rank, observe.Operation{Name: "barrier", Seq: 1, Start: now - 5*second}, peer)
}

// in makes rank wait for peer in a send or a receive, since 5 s ago.
func (g group) in(name string, rank, peer int) group {
	return g.running(rank, observe.Operation{Name: name, Seq: 1, Peer: peer, Start: now - 5*second}, peer)
}

func (g group) running(rank int, o observe.Operation, peer int) group {
	g[rank].Running = append(g[rank].Running, o)
	if peer != noPeer {
		g[rank].Wait = &observe.Wait{Peer: peer}
	}
	return g
}

// aborted records on all ranks that the group has failed because of rank.
func (g group) aborted(rank int) group {
	return g.with(func(r *observe.Record) { r.Abort = &observe.Abort{Rank: rank, Error: "timed out"} })
}

// findings lists the findings of r, as in "world: deadlock [0 1]".
func findings(r *diagnose.Report) (list []string) {
	for _, f := range r.Findings {
		list = append(list, fmt.Sprintf("%s: %s %v", cmp.Or(f.Group, "job"), f.Cause, f.Ranks))
	}
	return list
}

// A diagnosisTest gives the expected diagnosis of some records.
type diagnosisTest struct {
	name     string
	records  []*observe.Record
	want     []string // see findings
	wantText string   // a part of the report
}

// unwrapped checks the width of the text of r, and returns it with one line per paragraph.
func unwrapped(t *testing.T, r *diagnose.Report) string {
	text := r.String()
	for line := range strings.SplitSeq(text, "\n") {
		assert.LessOrEqual(t, utf8.RuneCountInString(line), 80, line)
	}

	var b strings.Builder
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		b.WriteString(strings.Join(strings.Fields(paragraph), " ") + "\n")
	}
	return b.String()
}

func runDiagnosisTests(t *testing.T, tests []diagnosisTest) {
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			r := diagnose.FromRecords(test.records)
			assert.Equal(t, test.want, findings(r))
			assert.Equal(t, test.want == nil, r.Healthy())
			assert.Contains(t, unwrapped(t, r), test.wantText)
		})
	}
}
