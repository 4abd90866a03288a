package bench

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// recorder is a Reporter that records its calls.
type recorder struct {
	begun []Operation
	work  int
	rows  []Result
}

func (r *recorder) Begin(o Operation)  { r.begun = append(r.begun, o) }
func (r *recorder) Iteration(work int) { r.work += work }
func (r *recorder) Row(row Result)     { r.rows = append(r.rows, row) }

// fullConfig returns a short run of every collective, type and operator.
func fullConfig() Config {
	return Config{
		Operations: Collectives(),
		Types:      reduce.Types(),
		Ops:        reduce.Ops(),
		Sizes:      Sizes{First: 0, Last: 1 << 12, Factor: 4},
		Iterations: 3,
		WarmUp:     1,
		Check:      true,
		Mode:       Throughput,
		Seed:       1,
	}
}

// oneRowConfig returns a short run of a single row.
func oneRowConfig(o Operation, t reduce.Type, op reduce.Op, size int) Config {
	c := fullConfig()
	c.Operations = []Operation{o}
	c.Types = []reduce.Type{t}
	c.Ops = []reduce.Op{op}
	c.Sizes = ListSizes([]int{size})
	return c
}

// measure runs c on w and returns rank 0's results and the mismatch count of each rank.
func measure(t *testing.T, w *fakeWorld, c Config) (*recorder, []int64) {
	t.Helper()
	seen := make([]recorder, w.ranks)
	wrong := make([]int64, w.ranks)
	w.run(t, func(g Group) error {
		var err error
		wrong[g.Rank()], err = Run(t.Context(), g, c, &seen[g.Rank()], discardLog)
		return err
	})
	return &seen[0], wrong
}

func TestRunAllCollectives(t *testing.T) {
	testenv.Long(t)

	for mode, worldSizes := range map[Mode][]int{Throughput: {1, 2, 5}, Latency: {3}} {
		for _, ranks := range worldSizes {
			c := fullConfig()
			c.Mode = mode
			seen, wrong := measure(t, newFakeWorld(ranks), c)

			assert.Len(t, seen.begun, len(c.Operations), "%d ranks", ranks)
			assert.Equal(t, len(c.points(ranks)), len(seen.rows), "rows on %d ranks", ranks)
			assert.Equal(t, c.Work(ranks), seen.work)
			assert.Equal(t, make([]int64, ranks), wrong)
			for _, row := range seen.rows {
				checkRow(t, row, ranks)
			}
		}
	}
}

// checkRow checks that the times of a row are consistent and that all its elements were validated.
func checkRow(t *testing.T, row Result, ranks int) {
	t.Helper()
	timed := row.InPlace.Time > 0 && row.OutOfPlace.Time > 0
	ordered := slices.IsSorted([]float64{row.Min, row.P50, row.P99, row.Max})
	assert.True(t, timed && ordered, "inconsistent times in %+v", row)

	if row.Collective == "barrier" {
		assert.Nil(t, row.InPlace.NWrong, "a barrier was validated")
		assert.Zero(t, row.Checked, "a barrier was validated")
		return
	}
	assert.Zero(t, row.InPlace.Wrong(), "%+v", row)
	assert.Zero(t, row.OutOfPlace.Wrong(), "%+v", row)

	placements := 2
	if row.InPlace.NWrong == nil { // no in-place variant
		assert.True(t, row.InPlace.Separate, row.Collective)
		placements = 1
	}
	assert.EqualValues(t, placements*resultElements(t, row, ranks), row.Checked, "%s size %d", row.Collective, row.Size)
}

// resultElements returns the number of elements in the results of all ranks.
func resultElements(t *testing.T, row Result, ranks int) int {
	operation, err := parseOperation(row.Collective)
	require.NoError(t, err)

	// With elements of one byte, the lengths of the layout are counts.
	p := &point{definition: operation.definition(), ranks: ranks, root: row.Root, typ: reduce.Uint8, count: row.Count}
	l := p.layout(0)
	elements := 0
	for rank := range ranks {
		elements += l.ResultLen(rank)
	}
	return elements
}

// TestRowsHaveMostConnections relies on rank r of a fakeWorld having r+1 connections.
func TestRowsHaveMostConnections(t *testing.T) {
	seen, _ := measure(t, newFakeWorld(3), oneRowConfig(AllReduce, reduce.Int32, reduce.Sum, 4))
	assert.Equal(t, 3, seen.rows[0].Conns)
}

// TestRepeats checks that each row has a median for the main pass and for each repeat pass.
func TestRepeats(t *testing.T) {
	testenv.Long(t)
	c := fullConfig()
	c.Repeats = 2
	c.Percentiles = []Percentile{"p50"}
	seen, _ := measure(t, newFakeWorld(2), c)

	assert.Equal(t, c.Work(2), seen.work)
	for _, row := range seen.rows {
		name := fmt.Sprintf("%s of %d bytes", row.Collective, row.Size)
		require.NotNil(t, row.Repeats, name)
		require.Len(t, row.Repeats.InPlace, 3, name)
		assert.Len(t, row.Repeats.OutOfPlace, 3, name)
		assert.Equal(t, row.P50, row.Repeats.InPlace[0], name)
		assert.Equal(t, row.P50, row.Percentiles["p50"], name)
	}
}

// TestRunFindsOneWrongElement flips one bit of one rank's result in each call. That rank is the root,
// so it has a result in every collective.
func TestRunFindsOneWrongElement(t *testing.T) {
	const victim = 1
	for _, collective := range schedule.Collectives() {
		c := oneRowConfig(Operation(collective.String()), reduce.Int32, reduce.Sum, 240)
		c.Root = victim
		w := newFakeWorld(3)
		w.corrupt = func(_, rank int, r allreduce.Request) {
			if rank == victim && r.Type == reduce.Int32 { // other types carry the benchmark's own counts and timings
				r.Dst.Bytes()[r.Dst.Len()-1] ^= 0x10
			}
		}
		seen, wrong := measure(t, w, c)

		wantInPlace := 1
		if collective.HasPairBlocks() { // not validated
			wantInPlace = 0
		}
		row := seen.rows[0]
		assert.EqualValues(t, 1, row.OutOfPlace.Wrong(), collective)
		assert.EqualValues(t, wantInPlace, row.InPlace.Wrong(), collective)
		assert.Zero(t, wrong[0], collective)
		assert.EqualValues(t, 1+wantInPlace, wrong[victim], collective)
	}
}

// TestRunFindsSwappedBlocks swaps the two halves of each result.
func TestRunFindsSwappedBlocks(t *testing.T) {
	for _, collective := range schedule.Collectives() {
		c := oneRowConfig(Operation(collective.String()), reduce.Int32, reduce.Max, 2400)
		w := newFakeWorld(2)
		w.corrupt = func(_, _ int, r allreduce.Request) {
			if r.Type == reduce.Int32 {
				x := r.Dst.Bytes()
				copy(x, slices.Concat(x[len(x)/2:], x[:len(x)/2]))
			}
		}
		seen, _ := measure(t, w, c)

		row := seen.rows[0]
		// Checked covers both placements. AllToAll has only one, so the bound is looser for it.
		perPlacement := row.Checked / 2
		most := perPlacement * 9 / 10 // some elements may be equal by chance
		assert.GreaterOrEqual(t, row.OutOfPlace.Wrong(), most, collective)
	}
}

// TestRunFindsStaleResults stops writing results after a few calls, leaving output that was correct
// for earlier input.
func TestRunFindsStaleResults(t *testing.T) {
	const ranks = 2
	for _, typ := range []reduce.Type{reduce.F16, reduce.BF16, reduce.Int32} {
		w := newFakeWorld(ranks)
		// After a warm-up call and a barrier, rounds 2 to 4 are the first timed loop.
		w.corrupt = func(round, _ int, _ allreduce.Request) { w.skipWrites = round >= 3 }
		seen, _ := measure(t, w, oneRowConfig(AllReduce, typ, reduce.Max, 4096))

		row := seen.rows[0]
		assert.EqualValues(t, ranks*row.Count, row.OutOfPlace.Wrong(), typ)
	}
}

// TestRunFindsChangedInput corrupts the input of out-of-place calls.
func TestRunFindsChangedInput(t *testing.T) {
	c := oneRowConfig(AllReduce, reduce.Float32, reduce.Max, 64)
	w := newFakeWorld(2)
	w.corrupt = func(_, rank int, r allreduce.Request) {
		outOfPlace := r.Src.Address() != r.Dst.Address()
		if rank == 0 && r.Type == reduce.Float32 && outOfPlace {
			r.Src.Bytes()[5] ^= 1 // in element 1
		}
	}

	var logged strings.Builder
	logs := []*slog.Logger{slog.New(slog.NewTextHandler(&logged, nil)), discardLog}
	w.run(t, func(g Group) error {
		_, err := Run(t.Context(), g, c, &recorder{}, logs[g.Rank()])
		return err
	})

	assert.Contains(t, logged.String(), "input was modified: element 1 ")
	assert.Equal(t, 1, strings.Count(logged.String(), "\n"), "want one line, got: %s", logged.String())
}

// TestPointsRoundDown checks that sizes are rounded to whole elements per block, without duplicates.
func TestPointsRoundDown(t *testing.T) {
	c := Config{
		Operations: Collectives(),
		Types:      []reduce.Type{reduce.Float64},
		Ops:        []reduce.Op{reduce.Sum, reduce.Max},
		Sizes:      Sizes{First: 0, Last: 100, Factor: 5}, // 0 4 20 100
	}
	var got []string
	for _, p := range c.points(3) {
		got = append(got, fmt.Sprintf("%s %s %d %d", p.name, p.opName(), p.size(), p.count))
	}

	var want []string
	for _, o := range Collectives() {
		ops := []string{"none"}
		if o.definition().collective.Reduces() {
			ops = []string{"sum", "max"}
		}
		sizesAndCounts := []string{"0 0", "16 2", "96 12"}
		if o.definition().collective.HasBlocks() {
			sizesAndCounts = []string{"0 0", "96 4"}
		}
		if o == Barrier {
			sizesAndCounts = []string{"0 0"}
		}

		for _, op := range ops {
			for _, sizeAndCount := range sizesAndCounts {
				want = append(want, fmt.Sprintf("%s %s %s", o, op, sizeAndCount))
			}
		}
	}
	assert.Equal(t, want, got)
}

// TestUndefinedOperators checks that operators not defined for a type are skipped.
func TestUndefinedOperators(t *testing.T) {
	last := reduce.Func("last", false, func(in, inout []int32) {})
	c := Config{
		Operations: []Operation{AllReduce, "broadcast"},
		Types:      []reduce.Type{reduce.Int32, reduce.Float32},
		Ops:        []reduce.Op{reduce.Min, last},
		Sizes:      ListSizes([]int{4}),
	}

	var got []string
	for _, p := range c.points(2) {
		got = append(got, p.typeName()+" "+p.opName())
	}
	assert.Equal(t, []string{"int32 min", "int32 last", "float32 min", "int32 none", "float32 none"}, got)
}

// TestRoot checks the root column, which is -1 for collectives without a root.
func TestRoot(t *testing.T) {
	c := fullConfig()
	c.Types = []reduce.Type{reduce.Int8}
	c.Ops = []reduce.Op{reduce.Sum}
	c.Root = 2
	seen, wrong := measure(t, newFakeWorld(3), c)

	for _, row := range seen.rows {
		want := -1
		if Operation(row.Collective).definition().collective.Rooted() {
			want = c.Root
		}
		assert.Equal(t, want, row.Root, row.Collective)
	}
	assert.Equal(t, make([]int64, 3), wrong)
}

func TestFewerIterationsAbove64M(t *testing.T) {
	for size, want := range map[int]int{0: 20, 64 << 20: 20, 128 << 20: 10, 3 << 30: 2} {
		assert.Equal(t, want, scaleIterations(20, size, 2), FormatSize(size))
	}

	// The floor never increases a count.
	assert.Equal(t, 1, scaleIterations(1, 1<<40, 2))
	assert.Equal(t, 0, scaleIterations(0, 1<<40, 1))
}

func TestExactIterations(t *testing.T) {
	c := Config{Iterations: 7, WarmUp: 3, Exact: true}
	big := &point{payloadBytes: 1 << 30}
	timed, warmUp := c.iterations(big)
	assert.Equal(t, 7, timed)
	assert.Equal(t, 3, warmUp)

	c.Exact = false
	timed, _ = c.iterations(big)
	assert.Less(t, timed, 7)
}
