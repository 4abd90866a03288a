package allreduce_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// TestMatrix checks that RankOrder matches a serial loop for random collectives, datatypes,
// built-in operators, counts, roots and buffers on 1 to 9 ranks. It uses untyped requests and
// derives the expected results from package schedule, so it covers new collectives automatically.
func TestMatrix(t *testing.T) {
	leak.Check(t)
	rnd := testenv.Rand(t)
	m := matrix{rnd: rnd, collectives: schedule.Collectives(), casesPerGroup: 30}
	if !testenv.Exhaustive() || testenv.Race {
		m.casesPerGroup = iterations(3, 6)
	}

	const maxRanks = 9
	sampledRanks := 1 + rnd.IntN(maxRanks) // forming the groups dominates the run time
	for ranks := 1; ranks <= maxRanks; ranks++ {
		small := ranks <= 4 && !testing.Short()
		if !testenv.Exhaustive() && !small && ranks != sampledRanks {
			continue
		}
		for name, driver := range sampleMap(rnd, 1, drivers()) {
			m.run(t, name, sameConfigs(ranks, inRankOrder(using(driver()))))
		}
		if ranks <= 2 {
			continue
		}

		// These configurations send partial results.
		chain := withAlgorithm(using(tcpDriver()), chainWherePossible)
		m.run(t, "chain", sameConfigs(ranks, inRankOrder(chain)))

		onFirstHost := 1 + rnd.IntN(ranks-2)
		hosts := []int{onFirstHost, 1, ranks - onFirstHost - 1}
		m.run(t, fmt.Sprint("hosts ", hosts), hostConfigs(fillHosts(hosts), inRankOrder(allreduce.Config{})))
	}
}

// TestLastCollective is TestMatrix for the most recently added collective.
func TestLastCollective(t *testing.T) {
	all := schedule.Collectives()
	m := matrix{rnd: testenv.Rand(t), collectives: all[len(all)-1:], casesPerGroup: 10}

	for ranks := 2; ranks <= 4; ranks++ {
		for name, driver := range sorted(drivers()) {
			m.run(t, name, sameConfigs(ranks, inRankOrder(using(driver()))))
		}
	}
}

// A matrix runs random cases of its collectives.
type matrix struct {
	rnd           *rand.Rand
	collectives   []schedule.Collective
	casesPerGroup int
}

// run forms one group and runs new cases on it, as a subtest.
func (m matrix) run(t *testing.T, name string, configs []allreduce.Config) {
	ranks := len(configs)
	t.Run(fmt.Sprintf("%d/%s", ranks, name), func(t *testing.T) {
		cases := generate(m.casesPerGroup, func() matrixCase { return randomMatrixCase(m.rnd, ranks, m.collectives) })
		seed := m.rnd.Uint64()

		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			rnd := rankRand(seed, g.Rank())
			for i, c := range cases {
				if err := c.run(ctx, g, rnd); err != nil {
					return fmt.Errorf("case %d: %w", i, err)
				}
			}
			return g.Barrier(ctx) // ranks without a result may finish early
		}))
	})
}

// A matrixCase holds the arguments of a collective that all ranks have in common.
type matrixCase struct {
	collective schedule.Collective
	typ        reduce.Type
	op         reduce.Op
	prescaled  bool // each rank multiplies its input by its factor
	exact      bool // floating-point sums are exact, so their order does not matter
	root       int
	count      int     // elements per buffer or per block
	sendCounts [][]int // by sender and receiver; only AllToAll uses more than row 0; nil for equal blocks
	seed       uint64  // determines the inputs of all ranks
}

func (m matrixCase) String() string {
	return fmt.Sprintf("%v of %d %v with %v, prescaled %v, root %d, counts %v", m.collective, m.count, m.typ, m.op,
		m.prescaled, m.root, m.sendCounts)
}

// randomMatrixCase returns a random case for one of the given collectives.
func randomMatrixCase(rnd *rand.Rand, ranks int, collectives []schedule.Collective) matrixCase {
	m := matrixCase{
		collective: pick(rnd, collectives...),
		root:       rnd.IntN(ranks),
		seed:       rnd.Uint64(),
	}
	m.typ, m.op = randomTypeAndOp(rnd)
	if m.op.Prescale(1).Supports(m.typ) {
		m.prescaled = oneIn(rnd, 4)
	}

	m.count = pick(rnd, 0, 1, ranks-1, 7, 100, 1000, 5000, 40_001)
	if m.collective.HasBlocks() && oneIn(rnd, 2) {
		for range ranks {
			counts := generate(ranks, func() int { return rnd.IntN(m.count + 1) })
			m.sendCounts = append(m.sendCounts, counts)
		}
	}
	return m
}

// randomTypeAndOp returns a datatype and a built-in operator that supports it.
func randomTypeAndOp(rnd *rand.Rand) (reduce.Type, reduce.Op) {
	for {
		typ := pick(rnd, reduce.Types()...)
		op := pick(rnd, reduce.Ops()...)
		op = pick(rnd, op, op, op.Narrow(), op.Wide())
		if op.Supports(typ) {
			return typ, op
		}
	}
}

// countsOf returns Request.Counts and Request.RecvCounts for a rank.
func (m *matrixCase) countsOf(rank int) (sendCounts, recvCounts []int) {
	if m.sendCounts == nil {
		return nil, nil
	}
	if !m.collective.HasPairBlocks() {
		return m.sendCounts[0], nil
	}
	return m.sendCounts[rank], countsTo(m.sendCounts, rank)
}

// layout returns the layout of a rank's buffers, with one chunk per block.
func (m *matrixCase) layout(rank, ranks int) schedule.Layout {
	l := schedule.Layout{
		Collective: m.collective,
		Ranks:      ranks,
		Rank:       rank,
		Root:       m.root,
		Chunks:     1,
		Elem:       m.typ.Size(),
		Count:      m.count,
	}
	if m.collective.HasBlocks() {
		l.Chunks = ranks
	}
	if m.collective.HasPairBlocks() {
		l.Chunks = ranks * ranks
	}

	sendCounts, recvCounts := m.countsOf(rank)
	if sendCounts != nil {
		l.BlockEnds = schedule.BlockEnds(sendCounts, l.Elem)
	}
	if recvCounts != nil {
		l.RecvBlockEnds = schedule.BlockEnds(recvCounts, l.Elem)
	}
	return l
}

// inPlaceOffsets returns the offsets of the source and the result of l.Rank in their common buffer.
// They make the rank's own block coincide in both.
func inPlaceOffsets(l *schedule.Layout) (src, dst int) {
	if !l.Collective.HasBlocks() {
		return 0, 0
	}

	inSource, _ := l.Source(l.Rank, l.Rank)
	inResult, _ := l.Result(l.Rank, l.Rank)
	inCommon := max(inSource, inResult)
	return inCommon - inSource, inCommon - inResult
}

// factor returns a rank's prescale factor.
func (m *matrixCase) factor(rank int) float64 {
	if m.exact {
		return float64(rank + 2)
	}
	return 1 / float64(rank+1)
}

// source returns a rank's input. Any rank can compute it, because it depends only on m.seed.
func (m *matrixCase) source(rank, ranks int) []byte {
	l := m.layout(rank, ranks)
	n := l.SourceLen(rank)

	rnd := rankRand(m.seed, rank)
	next := rnd.NormFloat64
	if m.exact {
		next = func() float64 { return float64(rnd.IntN(200)) }
	}

	switch m.typ.Component() {
	case reduce.F16:
		return generateBytes(n, func() reduce.Float16 { return reduce.NewFloat16(float32(next())) })
	case reduce.BF16:
		return generateBytes(n, func() reduce.BFloat16 { return reduce.NewBFloat16(float32(next())) })
	case reduce.Float32:
		return generateBytes(n, func() float32 { return float32(next()) })
	case reduce.Float64:
		return generateBytes(n, next)
	}
	if m.typ == reduce.Bool {
		return generateBytes(n, func() uint8 { return uint8(rnd.Uint32()) & 1 })
	}
	return generateBytes(n, func() uint8 { return uint8(rnd.Uint32()) })
}

// generateBytes returns n bytes of elements from next.
func generateBytes[T reduce.Number](n int, next func() T) []byte {
	x := generate(n/reduce.TypeOf[T]().Size(), next)
	return mem.Of(x).Bytes()
}

// want computes a rank's result serially from the definition of the collective.
func (m *matrixCase) want(rank, ranks int) ([]byte, error) {
	l := m.layout(rank, ranks)
	dst := make([]byte, l.ResultLen(rank))
	if len(dst) == 0 {
		return dst, nil
	}

	for _, chunk := range l.ResultChunks(rank) {
		offset, _ := l.Result(rank, chunk)
		result := dst[offset:][:l.Len(chunk)]
		inputOf := func(from int) []byte {
			theirs := m.layout(from, ranks)
			start, _ := theirs.Source(from, chunk)
			return m.source(from, ranks)[start:][:len(result)]
		}

		if !m.collective.Reduces() {
			copy(result, inputOf(l.Origin(chunk)))
			continue
		}
		var inputs [][]byte
		for from := range m.collective.NumInputs(rank, ranks) {
			inputs = append(inputs, inputOf(from))
		}
		if err := m.reduceInputs(result, inputs); err != nil {
			return nil, err
		}
	}
	return dst, nil
}

// reduceInputs reduces the inputs in rank order and rounds once.
func (m *matrixCase) reduceInputs(dst []byte, inputs [][]byte) error {
	if m.prescaled {
		return m.reducePrescaled(dst, inputs)
	}

	reducer, err := reducetest.ReferenceReducer(m.op, m.typ)
	if err != nil {
		return err
	}
	reducer(dst, len(inputs), inputs...)
	return nil
}

// reducePrescaled scales and reduces the inputs in the accumulator type, and then converts back.
func (m *matrixCase) reducePrescaled(dst []byte, inputs [][]byte) error {
	accumulator := m.op.Accumulator(m.typ)
	reducer, err := reducetest.ReferenceReducer(m.op.Narrow(), accumulator) // Narrow: do not widen again
	if err != nil {
		return err
	}

	n := len(dst) / m.typ.Size() * accumulator.Size()
	scaled := make([][]byte, len(inputs))
	for from, input := range inputs {
		scaled[from] = make([]byte, n)
		reduce.Convert(scaled[from], accumulator, input, m.typ, m.factor(from))
	}

	sum := make([]byte, n)
	reducer(sum, len(scaled), scaled...)
	reduce.Convert(dst, m.typ, sum, accumulator, 1)
	return nil
}

// request returns a rank's request on the given buffers.
func (m *matrixCase) request(rank int, dst, src []byte) allreduce.Request {
	r := allreduce.Request{
		Collective: allreduce.Collective(m.collective),
		Type:       m.typ,
		Op:         m.op,
		Root:       m.root,
		Src:        mem.Bytes(src),
		Dst:        mem.Bytes(dst),
	}
	r.Counts, r.RecvCounts = m.countsOf(rank)
	if m.prescaled {
		r.Op = m.op.Prescale(m.factor(rank))
	}
	return r
}

// run runs the collective and checks this rank's result. rnd selects the kind of memory and whether
// the call is in place.
func (m *matrixCase) run(ctx context.Context, g *allreduce.Group, rnd *rand.Rand) error {
	rank, ranks := g.Rank(), g.Size()
	input := m.source(rank, ranks)
	want, err := m.want(rank, ranks)
	if err != nil {
		return err
	}

	// One buffer holds src and dst, either side by side or in place.
	whole := make([]byte, len(input)+len(want))
	useAlloc := oneIn(rnd, 2)
	if useAlloc && len(whole) > 0 {
		whole, err = allreduce.Alloc[byte](g, len(whole))
		if err != nil {
			return err
		}
		defer allreduce.Free(g, whole)
	}

	l := m.layout(rank, ranks)
	canRunInPlace := !m.collective.HasPairBlocks() && l.HasSource(rank) && l.HasResult(rank)
	inPlace := oneIn(rnd, 2) && canRunInPlace
	srcOffset, dstOffset := 0, len(input)
	if inPlace {
		srcOffset, dstOffset = inPlaceOffsets(&l)
	}
	src := whole[srcOffset:][:len(input):len(input)]
	dst := whole[dstOffset:][:len(want)]

	copy(src, input)
	if err := g.Do(ctx, m.request(rank, dst, src)); err != nil {
		return fmt.Errorf("%v, in place %v: %w", m, inPlace, err)
	}

	if !bytes.Equal(dst, want) {
		return fmt.Errorf("%v, in place %v: wrong result on rank %d at byte %d", m, inPlace, rank, firstDifference(dst, want))
	}
	if !inPlace && !bytes.Equal(src, input) {
		return fmt.Errorf("%v: src was modified", m)
	}
	return nil
}

// firstDifference returns the first index at which a and b differ. There must be one.
func firstDifference(a, b []byte) int {
	i := 0
	for a[i] == b[i] {
		i++
	}
	return i
}
