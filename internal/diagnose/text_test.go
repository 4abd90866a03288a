package diagnose_test

import (
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/observe"
)

// completed adds a collective that ended d ago.
func completed(seq uint64, d observe.Time) func(*observe.Record) {
	return func(r *observe.Record) {
		r.Collectives = seq
		r.Operations = append(r.Operations, observe.Operation{Name: "gather", Seq: seq, Start: now - d, End: now - d})
	}
}

func TestTable(t *testing.T) {
	untimed := func(r *observe.Record) { r.Operations = []observe.Operation{{Name: "gather", Seq: 3}} }
	g := world(12).
		with(func(r *observe.Record) { r.Group.Transport = "tcp" }).
		with(completed(1, 20*ms), 0, 1, 2, 3).with(completed(2, 7*ms), 4, 6).with(completed(2, 9*ms), 5).
		with(untimed, 7).
		running(8, observe.Operation{Name: "gather", Seq: 2, Start: now - ms}, 4).
		running(9, observe.Operation{Name: "gather", Seq: 2}, noPeer).
		without(11)

	assert.Equal(t, `Diagnosis: no fault found.

Group "world", generation 1, size 12, over tcp
RANK  HOST    COMPUTE  TRANSFER  WAIT  FOR  NOW
0     node0         -         -     -  -    after gather #1, 20 ms
1     node1         -         -     -  -    after gather #1, 20 ms
2     node2         -         -     -  -    after gather #1, 20 ms
3     node3         -         -     -  -    after gather #1, 20 ms
4     node4         -         -     -  -    after gather #2, 7 ms
5     node5         -         -     -  -    after gather #2, 9 ms
6     node6         -         -     -  -    after gather #2, 7 ms
7     node7         -         -     -  -    after gather #3
8     node8         -         -     -  -    in gather #2, 1 ms, needs rank 4
9     node9         -         -     -  -    in gather #2
10    node10        -         -     -  -    idle
11    -             -         -     -  -    no dump
`, diagnose.FromRecords(g).String())
}

func TestConnections(t *testing.T) {
	conns := func(n int) func(*observe.Record) { return func(r *observe.Record) { r.Conns = n } }
	records := slices.Concat(world(3).with(conns(1)), newGroup("tensor", 1, 0).with(conns(2), 0).with(conns(6), 1))

	text := diagnose.FromRecords(records).String()
	assert.Contains(t, text, "size 3, 1 connection per peer\n")
	assert.Contains(t, text, `Subgroups: "tensor", up to 6 connections per peer`)
}

func TestOneTableForAllGroups(t *testing.T) {
	tensor := newGroup("tensor", 1, 0, 7).running(0, observe.Operation{Name: "reducescatter", Seq: 1234, Start: now - ms}, 2)
	records := slices.Concat(world(2), tensor.without(2).aborted(2))
	assert.Equal(t, `Diagnosis:
- group "tensor" was aborted: timed out

Group "world", generation 1, size 2
Subgroups: "tensor"
RANK  HOST   COMPUTE  TRANSFER  WAIT  FOR  NOW
0     node0        -         -     -  -    idle
1     node1        -         -     -  -    in reducescatter #1234 of "tensor",
                                           1 ms, needs rank 7
7     -            -         -     -  -    no dump
`, diagnose.FromRecords(records).String())
}

// The column FOR of a hung job names the process at fault, and not the neighbor that a process waits for.
func TestWaitsOfHungJobAreFollowed(t *testing.T) {
	// In a chain, each rank waits for the next, and the last has not made the call.
	chain := func(size int) group {
		g := world(size)
		for rank := range size - 1 {
			g.inBarrier(rank, rank+1)
		}
		return g
	}
	flowing := func(r *observe.Record) { r.Spans = []observe.Span{{Start: now - ms, End: now}} }

	row := regexp.MustCompile(`(?m)^(\d\S*) .*?(?: +(?:-|\d+%)){3}  (-|\d+) +[a-z]`)
	for name, test := range map[string]struct {
		records group
		want    []string // the columns RANK and FOR
	}{
		"missing call":   {chain(3), []string{"0 2", "1 2", "2 -"}},
		"no record":      {chain(3).without(2), []string{"0 2", "1 2", "2 -"}},
		"local work":     {chain(3).inBarrier(2, noPeer), []string{"0 2", "1 2", "2 -"}},
		"long transfer":  {chain(3).inBarrier(2, noPeer).with(flowing), []string{"0 -", "1 -", "2 -"}},
		"large job":      {chain(40), []string{"0-38 39", "39 -"}},
		"other accounts": {chain(3).waits(0, stalls(1, 50)), []string{"0 2", "1 2", "2 -"}},
		"across groups": {
			slices.Concat(newGroup("a", 0, 1).inBarrier(0, 1), newGroup("b", 2, 1).in(observe.Recv, 1, 0)),
			[]string{"0 2", "1 2", "2 -"},
		},
		"deadlock": {world(2).in(observe.Recv, 0, 1).in(observe.Recv, 1, 0), []string{"0 -", "1 -"}},
	} {
		text := diagnose.FromRecords(test.records).String()
		var got []string
		for _, cells := range row.FindAllStringSubmatch(text, -1) {
			got = append(got, cells[1]+" "+cells[2])
		}
		assert.Equal(t, test.want, got, "%s:\n%s", name, text)
	}
}

func TestDurations(t *testing.T) {
	for d, want := range map[observe.Time]string{
		ms / 2:       " 500 µs\n",
		ms:           " 1 ms\n",
		second:       " 1.0 s\n",
		119 * second: " 119.0 s\n",
		120 * second: " 2 min\n",
	} {
		assert.Contains(t, diagnose.FromRecords(world(1).with(completed(1, d))).String(), want)
	}
}

// TestControlCharacters checks that a record cannot send escape sequences to the terminal.
func TestControlCharacters(t *testing.T) {
	g := world(1).with(func(r *observe.Record) { r.Group.Host = "a\x1b[2Jb" })
	assert.Contains(t, diagnose.FromRecords(g).String(), "a?[2Jb")
}
