package allreduce_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/tuner"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
)

// A quantizedCall is a random call with a quantized operator.
type quantizedCall struct {
	collective allreduce.Collective
	typ        reduce.Type
	op         reduce.Op
	counts     []int // of each rank's result
	root       int
	inPlace    bool
	mode       string
	seed       uint64
	infinite   int // the index of an infinity in the root's input, or -1
}

func randomQuantizedCall(rnd *rand.Rand, ranks int) quantizedCall {
	// Results that end a few elements into a block have no room for that block.
	length := func() int {
		return reduce.BlockElements*pick(rnd, 0, 3, 8, 8, 32, 100, 256) + pick(rnd, 0, 1, 2, 32, 33, 65, 127)
	}
	c := quantizedCall{
		collective: pick(rnd, allreduce.CollectiveAllReduce, allreduce.CollectiveReduce, allreduce.CollectiveReduceScatter),
		typ:        pick(rnd, reduce.Float32, reduce.F16, reduce.BF16),
		op:         pick(rnd, reduce.Sum, reduce.Avg, reduce.Sum.Prescale(-0.5)).Quantized(),
		counts:     slices.Repeat([]int{length()}, ranks),
		root:       rnd.IntN(ranks),
		inPlace:    oneIn(rnd, 2),
		mode:       pick(rnd, "blocking", "started", "persistent"),
		seed:       rnd.Uint64(),
		infinite:   -1,
	}
	if c.scatters() && oneIn(rnd, 2) {
		c.counts = generate(ranks, length)
	}
	if c.inputLen() > 0 && oneIn(rnd, 4) {
		c.infinite = rnd.IntN(c.inputLen())
	}
	return c
}

func (c quantizedCall) scatters() bool { return c.collective == allreduce.CollectiveReduceScatter }

func (c quantizedCall) inputLen() int {
	if c.scatters() {
		return total(c.counts)
	}
	return c.counts[0]
}

// input returns values that all types represent exactly. They have a common sign, so that a missing one is noticed.
func (c quantizedCall) input(rank int) []float32 {
	rnd := rankRand(c.seed, rank)
	values := generate(c.inputLen(), func() float32 { return float32(64+rnd.IntN(192)) / 16 })
	if rank == c.root && c.infinite >= 0 {
		values[c.infinite] = float32(math.Inf(1))
	}
	return values
}

// run makes the call, checks the result and returns its checksum.
func (c quantizedCall) run(ctx context.Context, g *allreduce.Group) (uint32, error) {
	size := c.typ.Size()
	src := make([]byte, c.inputLen()*size)
	reduce.Convert(src, c.typ, mem.Of(c.input(g.Rank())).Bytes(), reduce.Float32, 1)

	first := 0
	count := c.counts[g.Rank()]
	if c.scatters() {
		first = total(c.counts[:g.Rank()])
	}
	dst := make([]byte, count*size)
	if c.inPlace {
		dst = src[first*size:][:len(dst)]
	}

	r := allreduce.Request{Collective: c.collective, Type: c.typ, Op: c.op, Root: c.root, Dst: mem.Bytes(dst), Src: mem.Bytes(src)}
	if slices.Min(c.counts) != slices.Max(c.counts) {
		r.Counts = c.counts
	}
	if err := c.submit(ctx, g, r); err != nil {
		return 0, err
	}
	if c.collective == allreduce.CollectiveReduce && g.Rank() != c.root {
		return 0, nil
	}

	got := make([]float32, count)
	reduce.Convert(mem.Of(got).Bytes(), reduce.Float32, dst, c.typ, 1)
	return crc32.ChecksumIEEE(dst), c.check(got, first, g.Size())
}

func (c quantizedCall) submit(ctx context.Context, g *allreduce.Group, r allreduce.Request) error {
	switch c.mode {
	case "started":
		return startAndWait(ctx, g, r)
	case "persistent":
		p, err := g.Prepare(r)
		if err != nil {
			return err
		}
		defer p.Close()
		return p.Run(ctx)
	}
	return g.Do(ctx, r)
}

// check compares got, which starts at element first of the inputs, with the bound of reduce.Op.Quantized.
func (c quantizedCall) check(got []float32, first, ranks int) error {
	factor, _ := c.op.Factor()
	if c.op.Base() == reduce.Avg {
		factor /= float64(ranks)
	}
	want := make([]float64, len(got))
	for rank := range ranks {
		for i, x := range c.input(rank)[first:][:len(got)] {
			want[i] += factor * float64(x)
		}
	}

	const largest, rounding = 16, 1.0 / 256
	bound := math.Abs(factor) * float64(ranks) * largest * (math.Pow(1+1.0/253, float64(ranks)) - 1)
	infinite := c.infinite - first
	for i, x := range got {
		isFinite := !math.IsNaN(float64(x)) && !math.IsInf(float64(x), 0)
		besideInfinity := infinite >= 0 && infinite < len(got) && infinite/reduce.BlockElements == i/reduce.BlockElements
		if besideInfinity && !isFinite {
			continue
		}
		if near := math.Abs(float64(x)-want[i]) <= bound+rounding*(math.Abs(float64(x))); !near {
			return fmt.Errorf("element %d is %v, want %v ± %v", i, x, want[i], bound)
		}
	}
	return nil
}

// runQuantizedCalls makes the calls in a new group, and returns the checksums by call and rank.
func runQuantizedCalls(t *testing.T, places []string, configs []allreduce.Config, calls []quantizedCall) [][]uint32 {
	checksums := generate(len(calls), func() []uint32 { return make([]uint32, len(configs)) })
	requireNoErrors(t, runRanksAt(t, places, configs, func(ctx context.Context, g *allreduce.Group) error {
		for i, c := range calls {
			var err error
			if checksums[i][g.Rank()], err = c.run(ctx, g); err != nil {
				return fmt.Errorf("%+v: %w", c, err)
			}
		}
		return nil
	}))

	for i, c := range calls {
		if c.collective == allreduce.CollectiveAllReduce {
			assert.Len(t, slices.Compact(slices.Clone(checksums[i])), 1, "the ranks differ in %+v", c)
		}
	}
	return checksums
}

// TestQuantizedSums runs random calls with every algorithm, and again with sub-chunks of another size.
func TestQuantizedSums(t *testing.T) {
	rnd := testenv.Rand(t)
	algorithms := slices.Concat([]string{tuner.Auto}, tuner.Algorithms())
	for name, topology := range sampleMap(rnd, 2, topologies()) {
		for _, algorithm := range testenv.Sample(rnd, 3, algorithms) {
			ranks := 2 + rnd.IntN(7)
			calls := generate(iterations(6, 12), func() quantizedCall { return randomQuantizedCall(rnd, ranks) })
			subChunks := []int{0, pick(rnd, 64, 1000, 4096)}

			t.Run(fmt.Sprintf("%s/%s/%d", name, algorithm, ranks), func(t *testing.T) {
				t.Setenv("RINGO_ALGORITHM", algorithm) // unlike Tuning.Algorithm, it yields where it cannot be used
				var checksums [][][]uint32
				for _, subChunk := range subChunks {
					configs := topology(ranks, allreduce.Config{Tuning: allreduce.Tuning{SubChunk: subChunk}})
					checksums = append(checksums, runQuantizedCalls(t, nil, configs, calls))
				}
				assert.Equal(t, checksums[0], checksums[1])
			})
		}
	}
}

func TestQuantizedSumsFollowSites(t *testing.T) {
	testenv.Long(t)
	rnd := testenv.Rand(t)
	for range 3 {
		places, configs, description := randomSites(rnd, using(modeledNetwork(inproc.Config{})))
		t.Log(description)
		calls := generate(6, func() quantizedCall { return randomQuantizedCall(rnd, len(configs)) })
		runQuantizedCalls(t, places, configs, calls)
	}
}

// TestQuantizedTwinsAgree compares the plans between which the measured round trips choose.
func TestQuantizedTwinsAgree(t *testing.T) {
	testenv.Long(t)
	checksums := map[string]uint32{} // by algorithm
	for _, sites := range []string{"00000000", "01234567"} {
		inVirtualTime(t, func(t *testing.T, cfg allreduce.Config) {
			configs := sitedConfigs(sitedDriver{Driver: cfg.Drivers[0], sites: sites}, 1)
			requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				x := generate(1<<20, rankRand(1, g.Rank()).Float32)
				r := allreduce.AllReduceRequest(x, x, reduce.Sum.Quantized())
				choice, err := g.Explain(r)
				assert.NoError(t, err)
				err = g.Do(ctx, r)
				if g.Rank() == 0 {
					checksums[choice.Algorithm] = crc32.ChecksumIEEE(mem.Of(x).Bytes())
				}
				return err
			}))
		})
	}
	assert.Len(t, checksums, 2)
	assert.Equal(t, checksums[tuner.Ring], checksums[tuner.Pairwise])
}

// TestBytesOnTheWire counts what a rank sends in a ring.
func TestBytesOnTheWire(t *testing.T) {
	const ranks, chunk = 4, 200 * reduce.BlockElements
	tests := []struct {
		op             reduce.Op
		typ            reduce.Type
		partial, final float64 // bytes per element
	}{
		{reduce.Sum.Quantized(), reduce.Float32, 132.0 / 128, 132.0 / 128},
		{reduce.Avg.Quantized(), reduce.BF16, 132.0 / 128, 132.0 / 128},
		{reduce.Sum, reduce.BF16, 4, 2},
		{reduce.Sum.Narrow(), reduce.BF16, 2, 2},
		{reduce.Avg, reduce.Int8, 2, 1},
		{reduce.Avg, reduce.Uint16, 4, 2},
	}

	stats := new(observe.StatsCollector)
	c := withAlgorithm(allreduce.Config{Observer: stats}, ringWherePossible)
	requireNoErrors(t, runGroup(t, ranks, c, func(ctx context.Context, g *allreduce.Group) error {
		for _, test := range tests {
			x := mem.Bytes(make([]byte, ranks*chunk*test.typ.Size()))
			r := allreduce.Request{Collective: allreduce.CollectiveAllReduce, Type: test.typ, Op: test.op, Dst: x, Src: x}
			if err := g.Do(ctx, r); err != nil {
				return err
			}
			assert.EqualValues(t, (ranks-1)*chunk*(test.partial+test.final), sentBytes(stats, g), "%v of %v", test.op, test.typ)
		}
		return nil
	}))
}

func TestQuantizedIsExactWhereItCannotHelp(t *testing.T) {
	const ranks = 17 // so that the total of the small blocks is not a size class
	tests := map[string]struct {
		driver     transport.Driver
		collective allreduce.Collective
		count      int
	}{
		"shared memory": {inprocDriver(), allreduce.CollectiveAllReduce, 10_000},
		"small":         {defaultNetwork(), allreduce.CollectiveAllReduce, 256},
		"small blocks":  {defaultNetwork(), allreduce.CollectiveReduceScatter, ranks * 256},
		"scan":          {defaultNetwork(), allreduce.CollectiveScan, 10_000},
	}
	for name, test := range tests {
		requireNoErrors(t, runGroup(t, ranks, using(test.driver), func(ctx context.Context, g *allreduce.Group) error {
			src := generate(test.count, rankRand(1, g.Rank()).Float32)
			var results [2][]float32
			for i, op := range []reduce.Op{reduce.Avg, reduce.Avg.Quantized()} {
				results[i] = make([]float32, len(src))
				if test.collective == allreduce.CollectiveReduceScatter {
					results[i] = results[i][:len(src)/ranks]
				}
				r := allreduce.AllReduceRequest(results[i], src, op)
				r.Collective = test.collective
				if err := g.Do(ctx, r); err != nil {
					return err
				}
			}
			assert.True(t, slices.Equal(results[0], results[1]), name)
			return nil
		}))
	}
}

func TestQuantizedMismatch(t *testing.T) {
	for name, launch := range sampleLaunchers(t, launchers()) {
		for _, count := range []int{10, 3000, 300_000} {
			t.Run(fmt.Sprint(name, "/", count), func(t *testing.T) {
				wantMismatch(t, launch, func(ctx context.Context, g *allreduce.Group) error {
					op := reduce.Sum
					if g.Rank() == 1 {
						op = op.Quantized()
					}
					return allreduce.AllReduce(ctx, g, make([]float32, count), op)
				})
			})
		}
	}
}

// TestIntegerAverageAtTheLimits averages extreme values, whose sums do not fit in their own type.
func TestIntegerAverageAtTheLimits(t *testing.T) {
	c := withAlgorithm(allreduce.Config{}, ringWherePossible)
	requireNoErrors(t, runGroup(t, 5, c, func(ctx context.Context, g *allreduce.Group) error {
		checkAverageOf[int8](ctx, t, g, math.MinInt8, math.MaxInt8)
		checkAverageOf[uint8](ctx, t, g, 0, math.MaxUint8)
		checkAverageOf[int16](ctx, t, g, math.MinInt16, math.MaxInt16)
		checkAverageOf[uint16](ctx, t, g, 0, math.MaxUint16)
		return nil
	}))
}

func checkAverageOf[T reduce.Number](ctx context.Context, t *testing.T, g *allreduce.Group, values ...T) {
	want := slices.Repeat(values, 20_000)
	got := slices.Clone(want)
	assert.NoError(t, allreduce.AllReduce(ctx, g, got, reduce.Avg))
	assert.True(t, slices.Equal(want, got), "%T", values)
}
