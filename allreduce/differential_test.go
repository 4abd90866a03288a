package allreduce_test

// The differential test generates a program, which is a list of steps that all ranks run in the same
// order. A step is one operation, complete with the inputs and the expected results of all ranks:
//
//	generator.program    picks an element type for each operation
//	  newOperation       picks the arguments and the inputs
//	    results          computes the expected results
//	operation.run        runs on each rank, which picks its memory and how to issue the call
//
// The reference implementation is plain Go and shares no code with the library, except for the
// conversions of the half types.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestDifferential runs random programs and compares every buffer with a serial reference. Each
// program contains every operation. Ranks choose independently how to issue an operation, which
// kind of memory to use and whether to run in place.
func TestDifferential(t *testing.T) {
	rnd := testenv.Rand(t)
	for name, configure := range sampleMap(rnd, 1, topologies()) {
		for _, order := range testenv.Sample(rnd, 1, []allreduce.ReductionOrder{allreduce.AlgorithmOrder, allreduce.RankOrder}) {
			for _, ranks := range testenv.Sample(rnd, 1, []int{1, 2, 3, 4, 5, 8}) {
				c := allreduce.Config{ReductionOrder: order}
				c.Tuning.SubChunk = pick(rnd, 0, 0, 20_000)
				c.Tuning.Depth = pick(rnd, 0, 1)
				c.Tuning.Conns = pick(rnd, 1, 2)

				// With a generator of its own, a subtest is the same whether or not the others run.
				gen := &generator{Rand: rand.New(rand.NewPCG(rnd.Uint64(), 0)), ranks: ranks, order: order}
				t.Run(fmt.Sprintf("%s/%v/P=%d", name, order, ranks), func(t *testing.T) {
					requireNoErrors(t, runRanks(t, configure(ranks, c), gen.program()))
				})
			}
		}
	}
}

// A generator makes the random choices that all ranks have in common.
type generator struct {
	*rand.Rand
	ranks int
	order allreduce.ReductionOrder
}

// A step runs one operation on one rank and checks the result. rnd is private to the rank.
type step func(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error

// A stepFactory returns a random instance of the named operation for one element type.
type stepFactory func(name string) step

var (
	reductions    = []string{"AllReduce", "AllReduceTo", "Reduce", "ReduceScatter", "ReduceScatterV", "Scan"}
	dataMovements = []string{
		"AllGather", "AllGatherV", "Gather", "GatherV", "Scatter", "ScatterV", "AllToAll", "AllToAllV",
		"Broadcast", "BroadcastTo", "Barrier", "SendRecv", "Batch",
	}
)

// program returns a rank body that runs every operation, in random order and on random types.
func (gen *generator) program() rankFunc {
	steps := []step{gen.broadcastBytes(), gen.allGatherBytes(), gen.goValues()}
	steps = append(steps, exchangeStep(gen, gen.Uint32), exchangeStep(gen, gen.randomWord))

	types := gen.reducibleTypes()
	for _, name := range slices.Repeat(reductions, 2) {
		newStep := pick(gen.Rand, types...)
		steps = append(steps, newStep(name))
	}

	types = append(types, stepsOf(gen, gen.largeStruct))
	for _, name := range dataMovements {
		newStep := pick(gen.Rand, types...)
		steps = append(steps, newStep(name))
	}
	return gen.inRandomOrder(steps)
}

// inRandomOrder returns a rank body that runs the steps, in the same order on all ranks.
func (gen *generator) inRandomOrder(steps []step) rankFunc {
	shuffle(gen.Rand, steps)
	seed := gen.Uint64()

	return func(ctx context.Context, g *allreduce.Group) error {
		rnd := rankRand(seed, g.Rank())
		for i, run := range steps {
			if err := run(ctx, g, rnd); err != nil {
				g.Abort(err) // the other ranks may be waiting in the next step
				return fmt.Errorf("step %d: %w", i, err)
			}
		}
		return nil
	}
}

func (gen *generator) broadcastBytes() step {
	root := gen.IntN(gen.ranks)
	length := pick(gen.Rand, 0, 1, 777, 70_001)
	want := generate(length, gen.randomByte)

	return func(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error {
		data := pick(rnd, nil, []byte("ignored"))
		if g.Rank() == root {
			data = slices.Clone(want)
		}

		got, err := allreduce.BroadcastBytes(ctx, g, data, root)
		if err != nil {
			return err
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("BroadcastBytes of %d bytes from rank %d: wrong result", len(want), root)
		}
		return nil
	}
}

func (gen *generator) allGatherBytes() step {
	want := generate(gen.ranks, func() []byte {
		return generate(pick(gen.Rand, 0, 1, 777, 70_001), gen.randomByte)
	})

	return func(ctx context.Context, g *allreduce.Group, _ *rand.Rand) error {
		got, err := allreduce.AllGatherBytes(ctx, g, want[g.Rank()])
		if err != nil {
			return err
		}
		if !slices.EqualFunc(got, want, slices.Equal) {
			return fmt.Errorf("AllGatherBytes of %d bytes: wrong result", len(want[g.Rank()]))
		}
		return nil
	}
}

// goValues returns a step that runs each call for Go values.
func (gen *generator) goValues() step {
	root := gen.IntN(gen.ranks)
	values := generate(gen.ranks, func() string { return strings.Repeat(gen.randomWord(), pick(gen.Rand, 0, 1, 100, 20_000)) })

	return func(ctx context.Context, g *allreduce.Group, _ *rand.Rand) error {
		own := values[g.Rank()]
		broadcast, broadcastErr := allreduce.BroadcastValue(ctx, g, own, root)
		all, allErr := allreduce.AllGatherValue(ctx, g, own)
		gathered, gatherErr := allreduce.GatherValue(ctx, g, own, root)
		if err := errors.Join(broadcastErr, allErr, gatherErr); err != nil {
			return err
		}

		var wantGathered []string
		if g.Rank() == root {
			wantGathered = values
		}
		if broadcast != values[root] || !slices.Equal(all, values) || !slices.Equal(gathered, wantGathered) {
			return fmt.Errorf("collectives on values with root %d: wrong result", root)
		}

		if g.Rank() != root {
			return allreduce.SendValue(ctx, g, own, root, allreduce.MaxTag)
		}
		return checkSentValues(ctx, g, values)
	}
}

// checkSentValues receives a value from each other rank, and compares it with want, which is indexed by rank.
func checkSentValues(ctx context.Context, g *allreduce.Group, want []string) error {
	for range g.Size() - 1 {
		got, status, err := allreduce.RecvValue[string](ctx, g, allreduce.AnySource, allreduce.MaxTag)
		if err != nil {
			return err
		}
		if got != want[status.Source] {
			return fmt.Errorf("RecvValue from rank %d: wrong result", status.Source)
		}
	}
	return nil
}

func (gen *generator) randomWord() string { return strconv.Itoa(gen.IntN(100_000)) }

func (gen *generator) randomByte() byte { return byte(gen.Uint32()) }

// largeStruct sets only every tenth word, to save time.
func (gen *generator) largeStruct() largeStruct {
	var s largeStruct
	for i := 0; i < len(s.Words); i += 10 {
		s.Words[i] = gen.Uint32()
	}
	return s
}

// float returns a value whose sums depend on the order if the order is specified. Otherwise it
// returns an integer whose sums are exact in float32, but not in the half types.
func (gen *generator) float() float64 {
	if gen.order == allreduce.RankOrder {
		fraction := gen.Float64() - 0.5
		exponent := gen.IntN(20) - 8
		return math.Ldexp(fraction, exponent)
	}
	return float64(gen.IntN(8001) - 4000)
}

// elementCount returns a random length for a buffer. It first picks an order of magnitude, so that
// every protocol gets its share.
func (gen *generator) elementCount(elementSize int) int {
	largest := 1 << 20
	if !testenv.Exhaustive() {
		largest = 200_000
	}
	if testenv.Race {
		largest /= 5
	}

	maxBytes := pick(gen.Rand, 0, 8, 100, 2000, 20_000, largest/4, largest)
	bytes := gen.IntN(maxBytes + 1)
	return (bytes + elementSize - 1) / elementSize
}

// blockLengths returns a block length for each sender and receiver of the named operation. The lengths
// equal block or, if the operation lets them differ, lie between 0 and twice that.
func (gen *generator) blockLengths(name string, block int) [][]int {
	length := func() int { return block }
	if strings.HasSuffix(name, "V") || name == "Batch" {
		length = func() int {
			arbitrary := gen.IntN(2*block + 1)
			return pick(gen.Rand, 0, block, arbitrary)
		}
	}

	var counts [][]int
	for range gen.ranks {
		counts = append(counts, generate(gen.ranks, length))
	}
	return counts
}

// reducibleTypes returns a factory for each element type that reductions accept.
func (gen *generator) reducibleTypes() []stepFactory {
	return []stepFactory{
		integerSteps[int](gen),
		integerSteps[uint](gen),
		integerSteps[int8](gen),
		integerSteps[uint16](gen),
		integerSteps[tokenID](gen),
		floatSteps[float32](gen),
		floatSteps[float64](gen),
		floatSteps[weight](gen),
		complexSteps[complex64](gen),
		complexSteps[complex128](gen),
		halfSteps(gen, reduce.NewFloat16, reduce.Float16.Float32),
		halfSteps(gen, reduce.NewBFloat16, reduce.BFloat16.Float32),
		boolSteps(gen),
		rgbSteps(gen),
		affineSteps(gen),
		histogramSteps(gen),
	}
}

// An operator pairs an Op with its reference, which reduces one element from each rank.
type operator[T any] struct {
	op        reduce.Op
	reference func(byRank []T) T
}

// leftToRight returns op with a reference that applies f in rank order.
func leftToRight[T any](op reduce.Op, f func(a, b T) T) operator[T] {
	reference := func(byRank []T) T {
		result := byRank[0]
		for _, v := range byRank[1:] {
			result = f(result, v)
		}
		return result
	}
	return operator[T]{op, reference}
}

// userOperator returns a user-defined operator that applies f to each element.
func userOperator[T any](name string, commutative bool, f func(a, b T) T) operator[T] {
	op := reduce.Func(name, commutative, func(in, inout []T) {
		for i := range inout {
			inout[i] = f(in[i], inout[i])
		}
	})
	return leftToRight(op, f)
}

// These element types cover named numbers, and structs whose sizes are not powers of two.
type (
	weight  float32
	tokenID int32
	// rgb has 3 bytes.
	rgb struct{ R, G, B uint8 }
	// affine is the map x → A·x + B, composed of N maps. It has 12 bytes.
	affine struct{ A, B, N uint32 }
	// histogram has 1,001 bytes.
	histogram struct{ Bins [1001]uint8 }
	// largeStruct exceeds the size limit for reductions.
	largeStruct struct{ Words [25_001]uint32 }
)

func integerSteps[T ~int | ~uint | ~int8 | ~uint16 | ~int32](gen *generator) stepFactory {
	next := func() T { return T(gen.Uint64()) }
	return stepsOf(gen, next,
		leftToRight(reduce.Sum, func(a, b T) T { return a + b }),
		leftToRight(reduce.Prod, func(a, b T) T { return a * b }),
		leftToRight(reduce.Min, func(a, b T) T { return min(a, b) }),
		leftToRight(reduce.Max, func(a, b T) T { return max(a, b) }),
		leftToRight(reduce.And, func(a, b T) T { return a & b }),
		leftToRight(reduce.Or, func(a, b T) T { return a | b }),
		leftToRight(reduce.Xor, func(a, b T) T { return a ^ b }))
}

func sumOperator[T ~float32 | ~float64 | complex64 | complex128]() operator[T] {
	return leftToRight(reduce.Sum, func(a, b T) T { return a + b })
}

func floatOperators[T ~float32 | ~float64]() []operator[T] {
	sum := sumOperator[T]()
	average := operator[T]{
		op:        reduce.Avg,
		reference: func(byRank []T) T { return sum.reference(byRank) / T(len(byRank)) },
	}
	maximum := leftToRight(reduce.Max, func(a, b T) T { return max(a, b) })
	return []operator[T]{sum, average, maximum}
}

func floatSteps[T ~float32 | ~float64](gen *generator) stepFactory {
	next := func() T { return T(gen.float()) }
	return stepsOf(gen, next, floatOperators[T]()...)
}

func complexSteps[T complex64 | complex128](gen *generator) stepFactory {
	next := func() T { return T(complex(gen.float(), gen.float())) }
	return stepsOf(gen, next, sumOperator[T]())
}

// halfSteps uses references that accumulate in float32 and round once.
func halfSteps[T comparable](gen *generator, round func(float32) T, widen func(T) float32) stepFactory {
	var operators []operator[T]
	wide := make([]float32, gen.ranks) // scratch space; references do not run concurrently
	for _, inFloat32 := range floatOperators[float32]() {
		reference := func(byRank []T) T {
			for i, v := range byRank {
				wide[i] = widen(v)
			}
			return round(inFloat32.reference(wide[:len(byRank)]))
		}
		operators = append(operators, operator[T]{inFloat32.op, reference})
	}

	next := func() T { return round(float32(gen.float())) }
	return stepsOf(gen, next, operators...)
}

func boolSteps(gen *generator) stepFactory {
	next := func() bool { return oneIn(gen.Rand, 2) }
	return stepsOf(gen, next,
		leftToRight(reduce.And, func(a, b bool) bool { return a && b }),
		leftToRight(reduce.Xor, func(a, b bool) bool { return a != b }))
}

// rgbSteps, like the following functions, has one operator that commutes and one that is only
// associative. R is odd so that its products never overflow to zero, which would hide errors.
func rgbSteps(gen *generator) stepFactory {
	next := func() rgb { return rgb{R: gen.randomByte() | 1, G: gen.randomByte(), B: gen.randomByte()} }
	blend := func(a, b rgb) rgb { return rgb{R: a.R + b.R, G: a.G ^ b.G, B: max(a.B, b.B)} }
	compose := func(a, b rgb) rgb { return rgb{R: a.R * b.R, G: a.G*b.R + b.G, B: a.B} }
	return stepsOf(gen, next, userOperator("blend", true, blend), userOperator("compose", false, compose))
}

func affineSteps(gen *generator) stepFactory {
	next := func() affine { return affine{A: gen.Uint32() | 1, B: gen.Uint32(), N: 1} }
	combine := func(a, b affine) affine { return affine{A: a.A * b.A, B: a.B ^ b.B, N: a.N + b.N} }
	compose := func(a, b affine) affine { return affine{A: a.A * b.A, B: a.B*b.A + b.B, N: a.N + b.N} }
	return stepsOf(gen, next, userOperator("combine", true, combine), userOperator("compose", false, compose))
}

func histogramSteps(gen *generator) stepFactory {
	next := func() histogram {
		var h histogram
		for i := range h.Bins {
			h.Bins[i] = gen.randomByte()
		}
		return h
	}
	merge := func(a, b histogram) histogram {
		for i := range a.Bins {
			a.Bins[i] += b.Bins[i]
		}
		return a
	}
	splice := func(a, b histogram) histogram {
		copy(a.Bins[500:], b.Bins[500:])
		return a
	}
	return stepsOf(gen, next, userOperator("merge", true, merge), userOperator("splice", false, splice))
}

// stepsOf returns the factory for an element type with random values from next.
func stepsOf[T comparable](gen *generator, next func() T, operators ...operator[T]) stepFactory {
	return func(name string) step { return newOperation(gen, name, next, operators).run }
}

// An operation holds the arguments, inputs and expected results of all ranks.
type operation[T comparable] struct {
	operator[T]
	name       string
	n          int     // elements per buffer, if there are no blocks
	root, peer int     // SendRecv goes from root to peer
	counts     [][]int // block lengths by sender and receiver; only all-to-all patterns use more than row 0
	filler     T       // initial value of dst and of the guard elements
	rounds     []roundData[T]
}

// roundData holds the data of one run, by rank. All rounds of an operation use the same buffers.
type roundData[T any] struct{ src, want [][]T }

func newOperation[T comparable](gen *generator, name string, next func() T, operators []operator[T]) *operation[T] {
	o := &operation[T]{name: name}
	o.root = gen.IntN(gen.ranks)
	o.filler = next()
	distance := 1 + gen.IntN(max(gen.ranks-1, 1)) // so peer differs from root, unless there is only one rank
	o.peer = (o.root + distance) % gen.ranks
	if slices.Contains(reductions, name) {
		o.operator = pick(gen.Rand, operators...)
	}

	o.n = gen.elementCount(int(reflect.TypeFor[T]().Size()))
	block := (o.n + gen.ranks - 1) / gen.ranks
	o.counts = gen.blockLengths(name, block)

	// A second round finds the plan and the binding of the first in the caches.
	rounds := pick(gen.Rand, 1, 2)
	for range rounds {
		src := make([][]T, gen.ranks)
		for rank := range src {
			src[rank] = generate(o.srcLen(rank), next)
		}
		o.rounds = append(o.rounds, roundData[T]{src: src, want: o.results(src)})
	}
	return o
}

// blockOf returns block i of x, whose blocks have the lengths in counts.
func blockOf[T any](x []T, counts []int, i int) []T {
	start := total(counts[:i])
	return x[start : start+counts[i]]
}

// countsTo returns the lengths of the blocks that rank receives, given all lengths by sender and receiver.
func countsTo(counts [][]int, rank int) []int {
	var column []int
	for _, row := range counts {
		column = append(column, row[rank])
	}
	return column
}

// srcLen returns the length of rank's input, which is 0 if it has none.
func (o *operation[T]) srcLen(rank int) int {
	switch o.name {
	case "AllReduce", "AllReduceTo", "Reduce", "Scan", "Broadcast":
		return o.n
	case "ReduceScatter", "ReduceScatterV":
		return total(o.counts[0])
	case "AllGather", "AllGatherV", "Gather", "GatherV":
		return o.counts[0][rank]
	case "AllToAll", "AllToAllV", "Batch":
		return total(o.counts[rank])
	case "Scatter", "ScatterV":
		if rank == o.root {
			return total(o.counts[0])
		}
	case "BroadcastTo", "SendRecv":
		if rank == o.root {
			return o.n
		}
	}
	return 0
}

// results is the reference implementation. It returns every rank's dst, given every rank's src.
func (o *operation[T]) results(src [][]T) [][]T {
	dst := make([][]T, len(src))
	switch o.name {
	case "AllReduce", "AllReduceTo":
		dst = slices.Repeat([][]T{o.reduceAll(src)}, len(src))
	case "Reduce":
		dst[o.root] = o.reduceAll(src)
	case "ReduceScatter", "ReduceScatterV":
		all := o.reduceAll(src)
		for rank := range dst {
			dst[rank] = blockOf(all, o.counts[0], rank)
		}
	case "Scan":
		for rank := range dst {
			dst[rank] = o.reduceAll(src[:rank+1])
		}
	case "AllGather", "AllGatherV":
		dst = slices.Repeat([][]T{slices.Concat(src...)}, len(src))
	case "Gather", "GatherV":
		dst[o.root] = slices.Concat(src...)
	case "Scatter", "ScatterV":
		for rank := range dst {
			dst[rank] = blockOf(src[o.root], o.counts[0], rank)
		}
	case "AllToAll", "AllToAllV", "Batch":
		for to := range dst {
			for from := range src {
				dst[to] = append(dst[to], blockOf(src[from], o.counts[from], to)...)
			}
		}
	case "Broadcast", "BroadcastTo":
		dst = slices.Repeat([][]T{src[o.root]}, len(src))
	case "SendRecv":
		if o.peer != o.root {
			dst[o.peer] = src[o.root]
		}
	}
	return dst
}

func (o *operation[T]) reduceAll(src [][]T) []T {
	result := make([]T, len(src[0]))
	byRank := make([]T, len(src))
	for i := range result {
		for rank := range src {
			byRank[rank] = src[rank][i]
		}
		result[i] = o.reference(byRank)
	}
	return result
}

// request returns this rank's part of the operation as a request.
func (o *operation[T]) request(g *allreduce.Group, dst, src []T) allreduce.Request {
	switch o.name {
	case "AllReduce", "AllReduceTo":
		return allreduce.AllReduceRequest(dst, src, o.op)
	case "Reduce":
		return allreduce.ReduceRequest(dst, src, o.op, o.root)
	case "ReduceScatter":
		return allreduce.ReduceScatterRequest(dst, src, o.op)
	case "ReduceScatterV":
		return allreduce.ReduceScatterVRequest(dst, src, o.counts[0], o.op)
	case "Scan":
		return allreduce.ScanRequest(dst, src, o.op)
	case "AllGather":
		return allreduce.AllGatherRequest(dst, src)
	case "AllGatherV":
		return allreduce.AllGatherVRequest(dst, src, o.counts[0])
	case "Gather":
		return allreduce.GatherRequest(dst, src, o.root)
	case "GatherV":
		return allreduce.GatherVRequest(dst, src, o.counts[0], o.root)
	case "Scatter":
		return allreduce.ScatterRequest(dst, src, o.root)
	case "ScatterV":
		return allreduce.ScatterVRequest(dst, src, o.counts[0], o.root)
	case "AllToAll":
		return allreduce.AllToAllRequest(dst, src)
	case "AllToAllV":
		return allreduce.AllToAllVRequest(dst, src, o.counts[g.Rank()], countsTo(o.counts, g.Rank()))
	case "Broadcast", "BroadcastTo":
		return allreduce.BroadcastRequest(dst, src, o.root)
	case "Barrier":
		return allreduce.BarrierRequest()
	case "SendRecv":
		if o.sends(g.Rank()) {
			return allreduce.SendRequest(src, o.peer)
		}
		if o.receives(g.Rank()) {
			return allreduce.RecvRequest(dst, o.root)
		}
		return allreduce.Batch()
	case "Batch":
		return o.allToAllBatch(g, dst, src)
	}
	panic("unknown operation " + o.name)
}

// sends and receives report whether rank has that role in a SendRecv. A single rank has neither.
func (o *operation[T]) sends(rank int) bool    { return rank == o.root && rank != o.peer }
func (o *operation[T]) receives(rank int) bool { return rank == o.peer && rank != o.root }

// allToAllBatch returns the sends and receives of an AllToAllV. The batches are nested, and the receives
// are in the opposite order of the sends.
func (o *operation[T]) allToAllBatch(g *allreduce.Group, dst, src []T) allreduce.Request {
	sendCounts := o.counts[g.Rank()]
	recvCounts := countsTo(o.counts, g.Rank())

	batch := allreduce.Batch()
	for peer := range g.Size() {
		send := allreduce.SendRequest(blockOf(src, sendCounts, peer), peer)
		recv := allreduce.RecvRequest(blockOf(dst, recvCounts, peer), peer)
		batch = allreduce.Batch(recv, batch, send)
	}
	return batch
}

// callBlocking runs the operation with its blocking function, or with Group.Do if it has none.
func (o *operation[T]) callBlocking(ctx context.Context, g *allreduce.Group, dst, src []T) error {
	switch o.name {
	case "AllReduce":
		return allreduce.AllReduce(ctx, g, dst, o.op)
	case "AllReduceTo":
		return allreduce.AllReduceTo(ctx, g, dst, src, o.op)
	case "Reduce":
		return allreduce.Reduce(ctx, g, dst, src, o.op, o.root)
	case "ReduceScatter":
		return allreduce.ReduceScatter(ctx, g, dst, src, o.op)
	case "ReduceScatterV":
		return allreduce.ReduceScatterV(ctx, g, dst, src, o.counts[0], o.op)
	case "Scan":
		return allreduce.Scan(ctx, g, dst, src, o.op)
	case "AllGather":
		return allreduce.AllGather(ctx, g, dst, src)
	case "AllGatherV":
		return allreduce.AllGatherV(ctx, g, dst, src, o.counts[0])
	case "Gather":
		return allreduce.Gather(ctx, g, dst, src, o.root)
	case "GatherV":
		return allreduce.GatherV(ctx, g, dst, src, o.counts[0], o.root)
	case "Scatter":
		return allreduce.Scatter(ctx, g, dst, src, o.root)
	case "ScatterV":
		return allreduce.ScatterV(ctx, g, dst, src, o.counts[0], o.root)
	case "AllToAll":
		return allreduce.AllToAll(ctx, g, dst, src)
	case "AllToAllV":
		return allreduce.AllToAllV(ctx, g, dst, src, o.counts[g.Rank()], countsTo(o.counts, g.Rank()))
	case "Broadcast":
		return allreduce.Broadcast(ctx, g, dst, o.root)
	case "BroadcastTo":
		return allreduce.BroadcastTo(ctx, g, dst, src, o.root)
	case "Barrier":
		return g.Barrier(ctx)
	case "SendRecv":
		if o.sends(g.Rank()) {
			return allreduce.Send(ctx, g, src, o.peer)
		}
		if o.receives(g.Rank()) {
			return allreduce.Recv(ctx, g, dst, o.root)
		}
	}
	return g.Do(ctx, o.request(g, dst, src))
}

// inPlaceOffsets returns the offsets of dst and src in their common buffer, and whether the operation
// has an in-place form.
func (o *operation[T]) inPlaceOffsets(rank int) (dst, src int, ok bool) {
	ownBlock := total(o.counts[0][:rank])
	switch o.name {
	case "AllReduce", "AllReduceTo", "Reduce", "Scan", "Broadcast", "BroadcastTo":
		return 0, 0, true
	case "ReduceScatter", "ReduceScatterV", "Scatter", "ScatterV":
		return ownBlock, 0, true
	case "AllGather", "AllGatherV", "Gather", "GatherV":
		return 0, ownBlock, true
	}
	return 0, 0, false
}

// run is the step of o.
func (o *operation[T]) run(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error {
	r := &rankRun[T]{operation: o, g: g, rnd: rnd}
	r.mode = pick(rnd, "blocking", "Do", "Start", "Prepare+Run", "Prepare+Start")

	var canRunInPlace bool
	r.dstOffset, r.srcOffset, canRunInPlace = o.inPlaceOffsets(g.Rank())
	if canRunInPlace {
		hasOneBuffer := o.name == "AllReduce" || o.name == "Broadcast"
		r.inPlace = hasOneBuffer || oneIn(rnd, 2)
	}

	runErr := r.runRounds(ctx)
	releaseErr := r.release()
	if err := errors.Join(runErr, releaseErr); err != nil {
		return fmt.Errorf("%s of %T (%s, in place %v, op %v, n %d, root %d, counts %v): %w",
			o.name, o.filler, r.mode, r.inPlace, o.op, o.n, o.root, o.counts, err)
	}
	return nil
}

// A rankRun holds the choices and the resources with which one rank runs an operation.
type rankRun[T comparable] struct {
	*operation[T]
	g   *allreduce.Group
	rnd *rand.Rand

	mode                 string // how to issue the call
	inPlace              bool
	dstOffset, srcOffset int // within out and in

	in, out    *guardedBuffer[T]     // the same buffer if inPlace
	dst, src   []T                   // parts of out and in
	persistent *allreduce.Persistent // for the modes with Prepare
	releases   []func() error        // in the order of acquisition
}

func (r *rankRun[T]) runRounds(ctx context.Context) error {
	if err := r.allocate(); err != nil {
		return err
	}
	if strings.HasPrefix(r.mode, "Prepare") {
		p, err := r.g.Prepare(r.request(r.g, r.dst, r.src))
		if err != nil {
			return err
		}
		r.persistent = p
		r.releases = append(r.releases, p.Close)
	}

	for i, round := range r.rounds {
		if err := r.runRound(ctx, round); err != nil {
			return fmt.Errorf("round %d: %w", i, err)
		}
	}
	return nil
}

// allocate sets in, out, dst and src.
func (r *rankRun[T]) allocate() (err error) {
	dstLen := len(r.rounds[0].want[r.g.Rank()])
	srcLen := r.srcLen(r.g.Rank())
	length := max(r.dstOffset+dstLen, r.srcOffset+srcLen)

	r.in, err = r.newBuffer(length)
	if err != nil {
		return err
	}
	r.out = r.in
	if !r.inPlace {
		r.out, err = r.newBuffer(length)
		if err != nil {
			return err
		}
	}

	r.dst = r.out.got[guardLen+r.dstOffset:][:dstLen]
	r.src = r.in.got[guardLen+r.srcOffset:][:srcLen]
	return nil
}

// newBuffer returns n elements of filler in a random kind of memory.
func (r *rankRun[T]) newBuffer(n int) (*guardedBuffer[T], error) {
	b := &guardedBuffer[T]{
		kind: pick(r.rnd, "ordinary", "registered", "Alloc"),
		want: slices.Repeat([]T{r.filler}, guardLen+n+guardLen),
	}
	b.got = slices.Clone(b.want)

	switch b.kind {
	case "registered":
		registration, err := allreduce.RegisterSlice(r.g, b.got)
		if err != nil {
			return nil, err
		}
		r.releases = append(r.releases, registration.Close)
	case "Alloc":
		allocated, err := allreduce.Alloc[T](r.g, len(b.want))
		if err != nil {
			return nil, err
		}
		r.releases = append(r.releases, func() error { return allreduce.Free(r.g, allocated) })
		copy(allocated, b.want)
		b.got = allocated
	}
	return b, nil
}

func (r *rankRun[T]) runRound(ctx context.Context, round roundData[T]) error {
	rank := r.g.Rank()
	copy(r.src, round.src[rank])

	// In place, the result overwrites the input, so it is recorded last.
	copy(r.in.want[guardLen+r.srcOffset:], round.src[rank])
	copy(r.out.want[guardLen+r.dstOffset:], round.want[rank])

	if err := r.callDuringRingTraffic(ctx); err != nil {
		return err
	}
	if err := r.out.check("dst"); err != nil {
		return err
	}
	return r.in.check("src")
}

// callDuringRingTraffic issues the operation while an unrelated message travels to the next rank. The
// send, the receive and the operation start in random order.
func (r *rankRun[T]) callDuringRingTraffic(ctx context.Context) error {
	next, previous := ringNeighbors(r.g)
	n := 1 + r.n
	valueFor := func(receiver int) int32 { return int32(receiver + n) }
	out := slices.Repeat([]int32{valueFor(next)}, n)
	in := make([]int32, n)
	messages := map[string]allreduce.Request{
		"send":    allreduce.SendRequest(out, next),
		"receive": allreduce.RecvRequest(in, previous),
	}

	// Messages between two ranks are matched in order. If the operation has messages of its own, all
	// ranks must therefore agree on which come first.
	order := []string{"send", "receive", "operation"}
	if r.name != "SendRecv" && r.name != "Batch" {
		shuffle(r.rnd, order)
	}

	var works []*allreduce.Work
	for _, action := range order {
		if action == "operation" {
			if err := r.call(ctx); err != nil {
				return err
			}
			continue
		}

		work, err := r.g.Start(ctx, messages[action])
		if err != nil {
			return err
		}
		works = append(works, work)
	}

	for _, work := range works {
		if err := work.Wait(ctx); err != nil {
			return err
		}
	}

	if indexOfOther(in, valueFor(r.g.Rank())) >= 0 {
		return fmt.Errorf("wrong data in the concurrent message from rank %d", previous)
	}
	return nil
}

func (r *rankRun[T]) call(ctx context.Context) error {
	switch r.mode {
	case "blocking":
		return r.callBlocking(ctx, r.g, r.dst, r.src)
	case "Do":
		return r.g.Do(ctx, r.request(r.g, r.dst, r.src))
	case "Start":
		return startAndWait(ctx, r.g, r.request(r.g, r.dst, r.src))
	case "Prepare+Run":
		return r.persistent.Run(ctx)
	case "Prepare+Start":
		return startPersistentAndWait(ctx, r.persistent)
	}
	panic("unknown mode " + r.mode)
}

// release goes in reverse order, because a persistent request keeps its buffers from being freed.
func (r *rankRun[T]) release() error {
	var errs []error
	for _, release := range slices.Backward(r.releases) {
		errs = append(errs, release())
	}
	return errors.Join(errs...)
}

// guardLen is the number of extra elements at each end of a guardedBuffer.
const guardLen = 1

// A guardedBuffer comes with a copy of its expected contents. Both include the guard elements, which
// reveal writes out of bounds.
type guardedBuffer[T comparable] struct {
	kind      string // of memory
	got, want []T
}

func (b *guardedBuffer[T]) check(name string) error {
	for i := range b.got {
		if b.got[i] != b.want[i] {
			return fmt.Errorf("element %d of the %s buffer (%s, length %d) is %.60s, want %.60s",
				i-guardLen, name, b.kind, len(b.got)-2*guardLen, fmt.Sprint(b.got[i]), fmt.Sprint(b.want[i]))
		}
	}
	return nil
}
