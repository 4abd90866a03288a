package diagnose_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/control/diagnose"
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

	assert.Equal(t, `Group "world", generation 1, size 12, over tcp
RANKS  HOSTS                STATE                 FOR    WAITING FOR
0-3    node0 and 3 more     idle after gather #1  20 ms  -
4-6    node4, node5, node6  idle after gather #2  9 ms   -
7      node7                idle after gather #3  -      -
8, 9   node8, node9         in gather #2          1 ms   4
10     node10               idle                  -      -
11     -                    no dump               -      -

Diagnosis: no fault found.
`, diagnose.FromRecords(g).String())
}

func TestSeveralTables(t *testing.T) {
	records := slices.Concat(world(1), newGroup("world/sub", 5, 1, 7).without(2).aborted(0))
	assert.Equal(t, `Group "world", generation 1, size 1
RANKS  HOSTS  STATE  FOR  WAITING FOR
0      node0  idle   -    -

Group "world/sub", generation 1, size 3, launch ranks 1, 5
RANKS  HOSTS         STATE    FOR  WAITING FOR
0, 1   node1, node5  idle     -    -
2      -             no dump  -    -

Diagnosis:
- in table 2 (world/sub): the group was aborted: timed out
`, diagnose.FromRecords(records).String())
}

func TestDurations(t *testing.T) {
	for d, want := range map[observe.Time]string{
		ms / 2:       " 500 µs ",
		ms:           " 1 ms ",
		second:       " 1.0 s ",
		119 * second: " 119.0 s ",
		120 * second: " 2 min ",
	} {
		assert.Contains(t, diagnose.FromRecords(world(1).with(completed(1, d))).String(), want)
	}
}

// TestControlCharacters checks that a record cannot send escape sequences to the terminal.
func TestControlCharacters(t *testing.T) {
	g := world(1).with(func(r *observe.Record) { r.Group.Host = "a\x1b[2Jb" })
	assert.Contains(t, diagnose.FromRecords(g).String(), "a?[2Jb")
}
