package bench

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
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
		Operations: Collectives(), Types: reduce.Types(), Ops: reduce.Ops(),
		Sizes: Sizes{First: 0, Last: 1 << 12, Factor: 4}, Iterations: 3, WarmUp: 1, Check: true, Mode: Throughput, Seed: 1,
	}
}

// measure runs c on w and returns rank 0's results and the mismatch count of each rank.
func measure(t *testing.T, w *fakeWorld, c Config) (*recorder, []int64) {
	t.Helper()
	seen := make([]*recorder, w.ranks)
	wrong := make([]int64, w.ranks)
	w.run(t, func(g Group) (err error) {
		seen[g.Rank()] = &recorder{}
		wrong[g.Rank()], err = Run(context.Background(), g, c, seen[g.Rank()], slog.New(slog.NewTextHandler(io.Discard, nil)))
		return err
	})
	return seen[0], wrong
}

func TestRunAllCollectives(t *testing.T) {
	for mode, sizes := range map[Mode][]int{Throughput: {1, 2, 5}, Latency: {3}} {
		for _, ranks := range sizes {
			c := fullConfig()
			c.Mode = mode
			seen, wrong := measure(t, newFakeWorld(ranks), c)
			if len(seen.begun) != len(c.Operations) || len(seen.rows) != len(c.points(ranks)) {
				t.Errorf("%d ranks: %d collectives, %d rows", ranks, len(seen.begun), len(seen.rows))
			}
			assert.Equal(t, c.Work(ranks), seen.work)
			for _, row := range seen.rows {
				checkRow(t, row, ranks)
			}
			for rank, n := range wrong {
				assert.Zero(t, n, "rank %d of %d", rank, ranks)
			}
		}
	}
}

func TestRepeats(t *testing.T) {
	c := fullConfig()
	c.Repeats, c.Percentiles = 2, []Percentile{"p50"}
	seen, _ := measure(t, newFakeWorld(2), c)
	assert.Equal(t, c.Work(2), seen.work)
	for _, row := range seen.rows {
		if r := row.Repeats; r == nil || len(r.InPlace) != 3 || len(r.OutOfPlace) != 3 ||
			r.InPlace[0] != row.P50 || row.Percentiles["p50"] != row.P50 {
			t.Errorf("%s of %d bytes: %+v, p50 %v", row.Collective, row.Size, r, row.P50)
		}
	}
}

func checkRow(t *testing.T, row Result, ranks int) {
	t.Helper()
	if row.InPlace.Time <= 0 || row.OutOfPlace.Time <= 0 || row.Min > row.P50 || row.P50 > row.P99 || row.P99 > row.Max {
		t.Errorf("inconsistent times in %+v", row)
	}
	if row.Collective == "barrier" {
		if row.InPlace.NWrong != nil || row.Checked != 0 {
			t.Errorf("a barrier checked elements: %+v", row)
		}
		return
	}
	if row.InPlace.Wrong() != 0 || row.OutOfPlace.Wrong() != 0 {
		t.Errorf("wrong elements in %+v", row)
	}
	operation, err := ParseOperation(row.Collective)
	require.NoError(t, err)
	p := &point{definition: operation.definition(), ranks: ranks, root: row.Root, typ: reduce.Uint8, count: row.Count}
	l := p.layout(0)
	var elements int64 // summed over all ranks
	for rank := range ranks {
		elements += int64(l.ResultLen(rank))
	}
	placements := int64(2)
	if row.InPlace.NWrong == nil { // no in-place variant
		assert.True(t, row.InPlace.Separate, row.Collective)
		placements = 1
	}
	assert.Equal(t, placements*elements, row.Checked, "%s size %d", row.Collective, row.Size)
}

// TestRunFindsOneWrongElement flips one bit of one rank's result in each call.
func TestRunFindsOneWrongElement(t *testing.T) {
	for _, collective := range schedule.Collectives() {
		c := fullConfig()
		c.Operations, c.Root = []Operation{Operation(collective.String())}, 1
		c.Types, c.Ops = []reduce.Type{reduce.Int32}, []reduce.Op{reduce.Sum}
		c.Sizes = Sizes{First: 240, Last: 240, Factor: 2}
		w := newFakeWorld(3)
		w.corrupt = func(_, rank int, r allreduce.Request) {
			if rank == 1 && r.Type == reduce.Int32 {
				r.Dst.Bytes()[r.Dst.Len()-1] ^= 0x10
			}
		}
		seen, wrong := measure(t, w, c)
		row, want := seen.rows[0], int64(2)
		if collective.HasPairBlocks() {
			want = 1
		}
		if row.OutOfPlace.Wrong() != 1 || row.InPlace.Wrong() != want-1 {
			t.Errorf("%v: %d and %d wrong; want 1 and %d", collective, row.OutOfPlace.Wrong(), row.InPlace.Wrong(), want-1)
		}
		if wrong[0] != 0 || wrong[1] != want {
			t.Errorf("%v: unexpected counts of wrong elements by rank: %v", collective, wrong)
		}
	}
}

// TestRunFindsSwappedBlocks swaps the two halves of each result.
func TestRunFindsSwappedBlocks(t *testing.T) {
	for _, collective := range schedule.Collectives() {
		c := fullConfig()
		c.Operations, c.Types, c.Ops = []Operation{Operation(collective.String())}, []reduce.Type{reduce.Int32}, []reduce.Op{reduce.Max}
		c.Sizes = Sizes{First: 2400, Last: 2400, Factor: 2}
		w := newFakeWorld(2)
		w.corrupt = func(_, _ int, r allreduce.Request) {
			if x := r.Dst.Bytes(); r.Type == reduce.Int32 {
				copy(x, append(slices.Clone(x[len(x)/2:]), x[:len(x)/2]...))
			}
		}
		seen, _ := measure(t, w, c)
		if row := seen.rows[0]; row.OutOfPlace.Wrong() < row.Checked/2*9/10 {
			t.Errorf("%v: only %d of %d are wrong", collective, row.OutOfPlace.Wrong(), row.Checked/2)
		}
	}
}

// TestRunFindsStaleResults stops writing results after a few calls, leaving output that was correct
// for earlier input.
func TestRunFindsStaleResults(t *testing.T) {
	for _, typ := range []reduce.Type{reduce.F16, reduce.BF16, reduce.Int32} {
		c := fullConfig()
		c.Operations, c.Types, c.Ops = []Operation{AllReduce}, []reduce.Type{typ}, []reduce.Op{reduce.Max}
		c.Sizes = Sizes{First: 4096, Last: 4096, Factor: 2}
		w := newFakeWorld(2)
		w.corrupt = func(round, _ int, _ allreduce.Request) { w.skipWrites = round >= 3 }
		seen, _ := measure(t, w, c)
		if row := seen.rows[0]; row.OutOfPlace.Wrong() != 2*int64(row.Count) {
			t.Errorf("%v: %d wrong elements of %d", typ, row.OutOfPlace.Wrong(), 2*row.Count)
		}
	}
}

// TestRunFindsChangedInput corrupts the input of out-of-place calls.
func TestRunFindsChangedInput(t *testing.T) {
	c := fullConfig()
	c.Operations, c.Types, c.Ops = []Operation{AllReduce}, []reduce.Type{reduce.Float32}, []reduce.Op{reduce.Max}
	c.Sizes = Sizes{First: 64, Last: 64, Factor: 2}
	w := newFakeWorld(2)
	var out strings.Builder
	w.corrupt = func(_, rank int, r allreduce.Request) {
		if rank == 0 && r.Type == reduce.Float32 && &r.Src.Bytes()[0] != &r.Dst.Bytes()[0] {
			r.Src.Bytes()[5] ^= 1
		}
	}
	w.run(t, func(g Group) error {
		log := slog.New(slog.NewTextHandler(io.Discard, nil))
		if g.Rank() == 0 {
			log = slog.New(slog.NewTextHandler(&out, nil))
		}
		_, err := Run(context.Background(), g, c, &recorder{}, log)
		return err
	})
	if !strings.Contains(out.String(), "input was modified: element 1 ") || strings.Count(out.String(), "\n") != 1 {
		t.Errorf("want one log line about the modified input, got: %s", out.String())
	}
}

func TestPointsRoundDown(t *testing.T) {
	c := Config{
		Operations: Collectives(), Types: []reduce.Type{reduce.Float64},
		Ops: []reduce.Op{reduce.Sum, reduce.Max}, Sizes: Sizes{First: 0, Last: 100, Factor: 5}, // 0 4 20 100
	}
	var got []string
	for _, p := range c.points(3) {
		got = append(got, strings.Join([]string{string(p.name), p.opName(),
			FormatSize(p.size()), FormatSize(p.count)}, " "))
	}
	var want []string
	for _, c := range Collectives() {
		ops, sizes := []string{"none"}, []string{"0 0", "16 2", "96 12"}
		if c.Collective().Reduces() {
			ops = []string{"sum", "max"}
		}
		if c.Collective().HasBlocks() {
			sizes = []string{"0 0", "96 4"}
		}
		if c == Barrier {
			sizes = sizes[:1]
		}
		for _, op := range ops {
			for _, size := range sizes {
				want = append(want, string(c)+" "+op+" "+size)
			}
		}
	}
	assert.Equal(t, want, got)
}

// TestUndefinedOperators checks that operators not defined for a type are skipped.
func TestUndefinedOperators(t *testing.T) {
	last := reduce.Func("last", false, func(in, inout []int32) {})
	c := Config{Operations: []Operation{AllReduce, "broadcast"},
		Types: []reduce.Type{reduce.Int32, reduce.Float32},
		Ops:   []reduce.Op{reduce.Min, last}, Sizes: ListSizes([]int{4})}
	var got []string
	for _, p := range c.points(2) {
		got = append(got, p.typeName()+" "+p.opName())
	}
	assert.Equal(t, []string{"int32 min", "int32 last", "float32 min", "int32 none", "float32 none"}, got)
}

// TestRoot checks the root column, which is -1 for collectives without a root.
func TestRoot(t *testing.T) {
	c := fullConfig()
	c.Types, c.Ops, c.Root = []reduce.Type{reduce.Int8}, []reduce.Op{reduce.Sum}, 2
	seen, wrong := measure(t, newFakeWorld(3), c)
	for _, row := range seen.rows {
		want := -1
		if Operation(row.Collective).Collective().Rooted() {
			want = 2
		}
		assert.Equal(t, want, row.Root, row.Collective)
	}
	assert.Equal(t, make([]int64, 3), wrong)
}

func TestFewerIterationsAbove64M(t *testing.T) {
	for size, want := range map[int]int{0: 20, 64 << 20: 20, 128 << 20: 10, 3 << 30: 2} {
		assert.Equal(t, want, scaleIterations(20, size, 2), FormatSize(size))
	}
	if scaleIterations(1, 1<<40, 2) != 1 || scaleIterations(0, 1<<40, 1) != 0 {
		t.Error("scaling increased the iteration count")
	}
}
