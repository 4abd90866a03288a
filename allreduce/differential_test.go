package allreduce_test

// The reference implementation in this file is plain Go and shares no code with the library, except
// for the conversions of the half types.

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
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
	for name, configure := range sorted(topologies()) {
		for _, order := range sample(rnd, 1, allreduce.AlgorithmOrder, allreduce.RankOrder) {
			for _, ranks := range sample(rnd, 1, 1, 2, 3, 4, 5, 8) {
				c := allreduce.Config{ReductionOrder: order}
				c.Tuning = allreduce.Tuning{SubChunk: pick(rnd, 0, 0, 20_000), Depth: pick(rnd, 0, 1), Conns: pick(rnd, 1, 2)}
				gen := &generator{Rand: rand.New(rand.NewPCG(rnd.Uint64(), 0)), ranks: ranks, order: order}
				t.Run(fmt.Sprintf("%s/%v/P=%d", name, order, ranks), func(t *testing.T) {
					requireNoErrors(t, runRanks(t, configure(ranks, c), gen.program()))
				})
			}
		}
	}
}

func pick[T any](rnd *rand.Rand, values ...T) T { return values[rnd.IntN(len(values))] }

// A generator makes the random choices that all ranks have in common.
type generator struct {
	*rand.Rand
	ranks int
	order allreduce.ReductionOrder
}

// A step runs one operation on one rank and checks the result. rnd is private to the rank.
type step func(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error

var (
	reductions    = []string{"AllReduce", "AllReduceTo", "Reduce", "ReduceScatter", "ReduceScatterV", "Scan"}
	dataMovements = []string{
		"AllGather", "AllGatherV", "Gather", "GatherV", "Scatter", "ScatterV", "AllToAll", "AllToAllV",
		"Broadcast", "BroadcastTo", "Barrier", "SendRecv", "Batch",
	}
)

// program returns a rank body that runs every operation, in random order and on random types.
func (gen *generator) program() rankFunc {
	steps, types := []step{gen.broadcastBytes()}, gen.reducibleTypes()
	for _, name := range slices.Repeat(reductions, 2) {
		steps = append(steps, pick(gen.Rand, types...)(name))
	}
	types = append(types, stepsOf(gen, gen.largeStruct))
	for _, name := range dataMovements {
		steps = append(steps, pick(gen.Rand, types...)(name))
	}
	return gen.inRandomOrder(steps)
}

// inRandomOrder returns a rank body that runs the steps, in the same order on all ranks.
func (gen *generator) inRandomOrder(steps []step) rankFunc {
	gen.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	seed := gen.Uint64()
	return func(ctx context.Context, g *allreduce.Group) error {
		rnd := rand.New(rand.NewPCG(seed, uint64(g.Rank())))
		for i, run := range steps {
			if err := run(ctx, g, rnd); err != nil {
				g.Abort(err)
				return fmt.Errorf("step %d: %w", i, err)
			}
		}
		return nil
	}
}

func (gen *generator) broadcastBytes() step {
	root := gen.IntN(gen.ranks)
	want := generate(pick(gen.Rand, 0, 1, 777, 70_001), func() byte { return byte(gen.Uint32()) })
	return func(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error {
		data := pick(rnd, nil, []byte("ignored"))
		if g.Rank() == root {
			data = slices.Clone(want)
		}
		got, err := allreduce.BroadcastBytes(ctx, g, data, root)
		if err == nil && !slices.Equal(got, want) {
			err = fmt.Errorf("BroadcastBytes of %d bytes from rank %d: wrong result", len(want), root)
		}
		return err
	}
}

func generate[T any](n int, next func() T) []T {
	x := make([]T, n)
	for i := range x {
		x[i] = next()
	}
	return x
}

// An operator pairs an Op with its reference, which reduces one element from each rank.
type operator[T any] struct {
	op        reduce.Op
	reference func(byRank []T) T
}

// leftToRight returns op with a reference that applies f in rank order.
func leftToRight[T any](op reduce.Op, f func(a, b T) T) operator[T] {
	return operator[T]{op, func(byRank []T) T {
		result := byRank[0]
		for _, v := range byRank[1:] {
			result = f(result, v)
		}
		return result
	}}
}

func userOperator[T any](name string, commutative bool, f func(a, b T) T) operator[T] {
	return leftToRight(reduce.Func(name, commutative, func(in, inout []T) {
		for i := range inout {
			inout[i] = f(in[i], inout[i])
		}
	}), f)
}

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

// A stepFactory returns a random instance of the named operation for one element type.
type stepFactory func(name string) step

func (gen *generator) reducibleTypes() []stepFactory {
	randomByte := func() uint8 { return uint8(gen.Uint32()) }
	return []stepFactory{
		integerSteps[int](gen), integerSteps[uint](gen), integerSteps[int8](gen), integerSteps[uint16](gen), integerSteps[tokenID](gen),
		floatSteps[float32](gen), floatSteps[float64](gen), floatSteps[weight](gen),
		complexSteps[complex64](gen), complexSteps[complex128](gen),
		halfSteps(gen, reduce.NewFloat16, reduce.Float16.Float32), halfSteps(gen, reduce.NewBFloat16, reduce.BFloat16.Float32),
		stepsOf(gen, func() bool { return gen.IntN(2) == 0 },
			leftToRight(reduce.And, func(a, b bool) bool { return a && b }),
			leftToRight(reduce.Xor, func(a, b bool) bool { return a != b })),
		stepsOf(gen, func() rgb { return rgb{randomByte() | 1, randomByte(), randomByte()} },
			userOperator("blend", true, func(a, b rgb) rgb { return rgb{a.R + b.R, a.G ^ b.G, max(a.B, b.B)} }),
			userOperator("compose", false, func(a, b rgb) rgb { return rgb{a.R * b.R, a.G*b.R + b.G, a.B} })),
		stepsOf(gen, func() affine { return affine{gen.Uint32() | 1, gen.Uint32(), 1} },
			userOperator("combine", true, func(a, b affine) affine { return affine{a.A * b.A, a.B ^ b.B, a.N + b.N} }),
			userOperator("compose", false, func(a, b affine) affine { return affine{a.A * b.A, a.B*b.A + b.B, a.N + b.N} })),
		stepsOf(gen, func() histogram { return histogram{[1001]uint8(generate(1001, randomByte))} },
			userOperator("merge", true, func(a, b histogram) histogram {
				for i := range a.Bins {
					a.Bins[i] += b.Bins[i]
				}
				return a
			}),
			userOperator("splice", false, func(a, b histogram) histogram {
				copy(a.Bins[500:], b.Bins[500:])
				return a
			})),
	}
}

func (gen *generator) largeStruct() (s largeStruct) {
	for i := 0; i < len(s.Words); i += 10 {
		s.Words[i] = gen.Uint32()
	}
	return s
}

// float returns a value whose sums depend on the order if the order is specified. Otherwise it
// returns an integer whose sums are exact in float32, but not in the half types.
func (gen *generator) float() float64 {
	if gen.order == allreduce.RankOrder {
		return math.Ldexp(gen.Float64()-0.5, gen.IntN(20)-8)
	}
	return float64(gen.IntN(8001) - 4000)
}

func integerSteps[T ~int | ~uint | ~int8 | ~uint16 | ~int32](gen *generator) stepFactory {
	return stepsOf(gen, func() T { return T(gen.Uint64()) },
		leftToRight(reduce.Sum, func(a, b T) T { return a + b }),
		leftToRight(reduce.Prod, func(a, b T) T { return a * b }),
		leftToRight(reduce.Min, func(a, b T) T { return min(a, b) }),
		leftToRight(reduce.Max, func(a, b T) T { return max(a, b) }),
		leftToRight(reduce.And, func(a, b T) T { return a & b }),
		leftToRight(reduce.Or, func(a, b T) T { return a | b }),
		leftToRight(reduce.Xor, func(a, b T) T { return a ^ b }))
}

func floatOperators[T ~float32 | ~float64]() []operator[T] {
	sum := leftToRight(reduce.Sum, func(a, b T) T { return a + b })
	return []operator[T]{
		sum,
		{reduce.Avg, func(byRank []T) T { return sum.reference(byRank) / T(len(byRank)) }},
		leftToRight(reduce.Max, func(a, b T) T { return max(a, b) }),
	}
}

func floatSteps[T ~float32 | ~float64](gen *generator) stepFactory {
	return stepsOf(gen, func() T { return T(gen.float()) }, floatOperators[T]()...)
}

func complexSteps[T complex64 | complex128](gen *generator) stepFactory {
	return stepsOf(gen, func() T { return T(complex(gen.float(), gen.float())) },
		leftToRight(reduce.Sum, func(a, b T) T { return a + b }))
}

// halfSteps uses references that accumulate in float32 and round once.
func halfSteps[T comparable](gen *generator, round func(float32) T, widen func(T) float32) stepFactory {
	var operators []operator[T]
	wide := make([]float32, gen.ranks)
	for _, o := range floatOperators[float32]() {
		operators = append(operators, operator[T]{o.op, func(byRank []T) T {
			for i, v := range byRank {
				wide[i] = widen(v)
			}
			return round(o.reference(wide[:len(byRank)]))
		}})
	}
	return stepsOf(gen, func() T { return round(float32(gen.float())) }, operators...)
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

// stepsOf returns the factory for an element type with random values from next.
func stepsOf[T comparable](gen *generator, next func() T, operators ...operator[T]) stepFactory {
	return func(name string) step {
		o := &operation[T]{name: name, root: gen.IntN(gen.ranks), filler: next()}
		o.peer = (o.root + 1 + gen.IntN(max(gen.ranks-1, 1))) % gen.ranks
		if slices.Contains(reductions, name) {
			o.operator = pick(gen.Rand, operators...)
		}
		size, largest := int(reflect.TypeOf(o.filler).Size()), 1<<20
		if testing.Short() {
			largest = 200_000
		}
		if testenv.Race {
			largest /= 5
		}
		o.n = (gen.IntN(1+pick(gen.Rand, 0, 8, 100, 2000, 20_000, largest/4, largest)) + size - 1) / size
		block := (o.n + gen.ranks - 1) / gen.ranks
		for range gen.ranks {
			o.counts = append(o.counts, generate(gen.ranks, func() int {
				if name[len(name)-1] == 'V' || name == "Batch" {
					return pick(gen.Rand, 0, block, gen.IntN(2*block+1))
				}
				return block
			}))
		}
		for range 1 + gen.IntN(2) {
			var src [][]T
			for rank := range gen.ranks {
				src = append(src, generate(o.srcLen(rank), next))
			}
			o.rounds = append(o.rounds, roundData[T]{src, o.results(src)})
		}
		return o.run
	}
}

func total(counts []int) (n int) {
	for _, count := range counts {
		n += count
	}
	return n
}

func blockOf[T any](x []T, counts []int, i int) []T { return x[total(counts[:i]):][:counts[i]] }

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
	result, byRank := make([]T, len(src[0])), make([]T, len(src))
	for i := range result {
		for rank := range src {
			byRank[rank] = src[rank][i]
		}
		result[i] = o.reference(byRank)
	}
	return result
}

// forms returns the operation as a request and as a blocking call. The call is nil if there is no
// function for it other than Group.Do.
func (o *operation[T]) forms(ctx context.Context, g *allreduce.Group, dst, src []T) (allreduce.Request, func() error) {
	op, root, counts, send := o.op, o.root, o.counts[0], o.counts[g.Rank()]
	var recv []int
	for _, row := range o.counts {
		recv = append(recv, row[g.Rank()])
	}
	switch o.name {
	case "AllReduce":
		return allreduce.AllReduceRequest(dst, src, op), func() error { return allreduce.AllReduce(ctx, g, dst, op) }
	case "AllReduceTo":
		return allreduce.AllReduceRequest(dst, src, op), func() error { return allreduce.AllReduceTo(ctx, g, dst, src, op) }
	case "Reduce":
		return allreduce.ReduceRequest(dst, src, op, root), func() error { return allreduce.Reduce(ctx, g, dst, src, op, root) }
	case "ReduceScatter":
		return allreduce.ReduceScatterRequest(dst, src, op), func() error { return allreduce.ReduceScatter(ctx, g, dst, src, op) }
	case "ReduceScatterV":
		return allreduce.ReduceScatterVRequest(dst, src, counts, op),
			func() error { return allreduce.ReduceScatterV(ctx, g, dst, src, counts, op) }
	case "Scan":
		return allreduce.ScanRequest(dst, src, op), func() error { return allreduce.Scan(ctx, g, dst, src, op) }
	case "AllGather":
		return allreduce.AllGatherRequest(dst, src), func() error { return allreduce.AllGather(ctx, g, dst, src) }
	case "AllGatherV":
		return allreduce.AllGatherVRequest(dst, src, counts), func() error { return allreduce.AllGatherV(ctx, g, dst, src, counts) }
	case "Gather":
		return allreduce.GatherRequest(dst, src, root), func() error { return allreduce.Gather(ctx, g, dst, src, root) }
	case "GatherV":
		return allreduce.GatherVRequest(dst, src, counts, root),
			func() error { return allreduce.GatherV(ctx, g, dst, src, counts, root) }
	case "Scatter":
		return allreduce.ScatterRequest(dst, src, root), func() error { return allreduce.Scatter(ctx, g, dst, src, root) }
	case "ScatterV":
		return allreduce.ScatterVRequest(dst, src, counts, root),
			func() error { return allreduce.ScatterV(ctx, g, dst, src, counts, root) }
	case "AllToAll":
		return allreduce.AllToAllRequest(dst, src), func() error { return allreduce.AllToAll(ctx, g, dst, src) }
	case "AllToAllV":
		return allreduce.AllToAllVRequest(dst, src, send, recv),
			func() error { return allreduce.AllToAllV(ctx, g, dst, src, send, recv) }
	case "Broadcast":
		return allreduce.BroadcastRequest(dst, src, root), func() error { return allreduce.Broadcast(ctx, g, dst, root) }
	case "BroadcastTo":
		return allreduce.BroadcastRequest(dst, src, root), func() error { return allreduce.BroadcastTo(ctx, g, dst, src, root) }
	case "Barrier":
		return allreduce.BarrierRequest(), func() error { return g.Barrier(ctx) }
	case "SendRecv":
		switch {
		case g.Size() == 1:
		case g.Rank() == root:
			return allreduce.SendRequest(src, o.peer), func() error { return allreduce.Send(ctx, g, src, o.peer) }
		case g.Rank() == o.peer:
			return allreduce.RecvRequest(dst, root), func() error { return allreduce.Recv(ctx, g, dst, root) }
		}
		return allreduce.Batch(), nil
	case "Batch":
		batch := allreduce.Batch()
		for peer := range g.Size() {
			out, in := blockOf(src, send, peer), blockOf(dst, recv, peer)
			batch = allreduce.Batch(allreduce.RecvRequest(in, peer), batch, allreduce.SendRequest(out, peer))
		}
		return batch, nil
	}
	panic("unknown operation " + o.name)
}

// inPlaceOffsets returns the offsets of dst and src in their common buffer, and whether the operation
// has an in-place form.
func (o *operation[T]) inPlaceOffsets(rank int) (dst, src int, ok bool) {
	switch own := total(o.counts[0][:rank]); o.name {
	case "AllReduce", "AllReduceTo", "Reduce", "Scan", "Broadcast", "BroadcastTo":
		return 0, 0, true
	case "ReduceScatter", "ReduceScatterV", "Scatter", "ScatterV":
		return own, 0, true
	case "AllGather", "AllGatherV", "Gather", "GatherV":
		return 0, own, true
	}
	return 0, 0, false
}

// A guardedBuffer has an extra element at each end, and a copy of its expected contents.
type guardedBuffer[T comparable] struct {
	kind      string
	got, want []T
	release   func() error
}

func newGuardedBuffer[T comparable](g *allreduce.Group, rnd *rand.Rand, n int, filler T) (b *guardedBuffer[T], err error) {
	b = &guardedBuffer[T]{kind: pick(rnd, "ordinary", "registered", "Alloc"), want: slices.Repeat([]T{filler}, n+2)}
	b.got, b.release = slices.Clone(b.want), func() error { return nil }
	switch b.kind {
	case "registered":
		var r *allreduce.Registration
		r, err = allreduce.RegisterSlice(g, b.got)
		b.release = r.Close
	case "Alloc":
		b.got, err = allreduce.Alloc[T](g, n+2)
		copy(b.got, b.want)
		b.release = func() error { return allreduce.Free(g, b.got) }
	}
	return b, err
}

func (b *guardedBuffer[T]) check(name string) error {
	for i := range b.got {
		if b.got[i] != b.want[i] {
			return fmt.Errorf("element %d of the %s buffer (%s, length %d) is %.60s, want %.60s",
				i-1, name, b.kind, len(b.got)-2, fmt.Sprint(b.got[i]), fmt.Sprint(b.want[i]))
		}
	}
	return nil
}

func (o *operation[T]) run(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) (err error) {
	rank, mode := g.Rank(), pick(rnd, "blocking", "Do", "Start", "Prepare+Run", "Prepare+Start")
	dstLen, srcLen := len(o.rounds[0].want[rank]), o.srcLen(rank)
	dstOff, srcOff, inPlace := o.inPlaceOffsets(rank)
	inPlace = inPlace && (o.name == "AllReduce" || o.name == "Broadcast" || rnd.IntN(2) == 0)
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s of %T (%s, in place %v, op %v, n %d, root %d, counts %v): %w",
				o.name, o.filler, mode, inPlace, o.op, o.n, o.root, o.counts, err)
		}
	}()

	length := max(dstOff+dstLen, srcOff+srcLen)
	in, err := newGuardedBuffer(g, rnd, length, o.filler)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.release()) }()
	out := in
	if !inPlace {
		if out, err = newGuardedBuffer(g, rnd, length, o.filler); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, out.release()) }()
	}
	dst, src := out.got[1+dstOff:][:dstLen], in.got[1+srcOff:][:srcLen]

	request, call := o.forms(ctx, g, dst, src)
	wait := func(w *allreduce.Work, err error) error {
		if err != nil {
			return err
		}
		return w.Wait(ctx)
	}
	switch {
	case mode == "Prepare+Run" || mode == "Prepare+Start":
		var p *allreduce.Persistent
		if p, err = g.Prepare(request); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, p.Close()) }()
		call = func() error { return p.Run(ctx) }
		if mode == "Prepare+Start" {
			call = func() error { return wait(p.Start(ctx)) }
		}
	case mode == "Start":
		call = func() error { return wait(g.Start(ctx, request)) }
	case mode == "Do" || call == nil:
		call = func() error { return g.Do(ctx, request) }
	}

	for i, round := range o.rounds {
		copy(src, round.src[rank])
		copy(in.want[1+srcOff:], round.src[rank])
		copy(out.want[1+dstOff:], round.want[rank])
		if err := aroundRing(ctx, g, rnd, 1+o.n, o.name == "SendRecv" || o.name == "Batch", call); err != nil {
			return err
		}
		if err := errors.Join(out.check("dst"), in.check("src")); err != nil {
			return fmt.Errorf("round %d: %w", i, err)
		}
	}
	return nil
}

// aroundRing passes n elements to the next rank. It starts the send and the receive before or after
// call, at random. If call has messages of its own, both start first to keep the order per pair.
func aroundRing(ctx context.Context, g *allreduce.Group, rnd *rand.Rand, n int, first bool, call func() error) error {
	next, previous := (g.Rank()+1)%g.Size(), (g.Rank()+g.Size()-1)%g.Size()
	out, in := slices.Repeat([]int32{int32(next + n)}, n), make([]int32, n)
	var works []*allreduce.Work
	start := func(r allreduce.Request) func() error {
		return func() error {
			w, err := g.Start(ctx, r)
			works = append(works, w)
			return err
		}
	}
	steps := []func() error{start(allreduce.SendRequest(out, next)), start(allreduce.RecvRequest(in, previous)), call}
	if !first {
		rnd.Shuffle(len(steps), func(i, k int) { steps[i], steps[k] = steps[k], steps[i] })
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	err := errors.Join(works[0].Wait(ctx), works[1].Wait(ctx))
	if err == nil && slices.ContainsFunc(in, func(x int32) bool { return x != int32(g.Rank()+n) }) {
		err = fmt.Errorf("wrong data in the concurrent message from rank %d", previous)
	}
	return err
}
