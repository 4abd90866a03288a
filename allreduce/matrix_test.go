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
	seed       uint64
}

func (m matrixCase) String() string {
	return fmt.Sprintf("%v of %d %v with %v, prescaled %v, root %d, counts %v", m.collective, m.count, m.typ, m.op,
		m.prescaled, m.root, m.sendCounts)
}

// randomMatrixCase returns a random case for one of the given collectives.
func randomMatrixCase(rnd *rand.Rand, ranks int, all []schedule.Collective) matrixCase {
	m := matrixCase{collective: all[rnd.IntN(len(all))], root: rnd.IntN(ranks), seed: rnd.Uint64()}
	for ok := false; !ok; {
		m.typ, m.op = reduce.Types()[rnd.IntN(len(reduce.Types()))], reduce.Ops()[rnd.IntN(len(reduce.Ops()))]
		m.op = []reduce.Op{m.op, m.op, m.op.Narrow(), m.op.Wide()}[rnd.IntN(4)]
		ok = m.op.Supports(m.typ)
	}
	m.prescaled = m.op.Prescale(1).Supports(m.typ) && rnd.IntN(4) == 0
	m.count = []int{0, 1, ranks - 1, 7, 100, 1000, 5000, 40_001}[rnd.IntN(8)]
	if m.collective.HasBlocks() && rnd.IntN(2) == 0 {
		for range ranks {
			var counts []int
			for range ranks {
				counts = append(counts, rnd.IntN(m.count+1))
			}
			m.sendCounts = append(m.sendCounts, counts)
		}
	}
	return m
}

// countsOf returns Request.Counts and Request.RecvCounts for a rank.
func (m *matrixCase) countsOf(rank int) (sendCounts, recvCounts []int) {
	if m.sendCounts == nil {
		return nil, nil
	}
	if !m.collective.HasPairBlocks() {
		return m.sendCounts[0], nil
	}
	for _, counts := range m.sendCounts {
		recvCounts = append(recvCounts, counts[rank])
	}
	return m.sendCounts[rank], recvCounts
}

// layout returns the layout of a rank's buffers, with one chunk per block.
func (m *matrixCase) layout(rank, ranks int) schedule.Layout {
	l := schedule.Layout{Collective: m.collective, Ranks: ranks, Rank: rank, Root: m.root, Chunks: 1, Elem: m.typ.Size(), Count: m.count}
	if m.collective.HasBlocks() {
		l.Chunks = ranks
	}
	if m.collective.HasPairBlocks() {
		l.Chunks = ranks * ranks
	}
	if sendCounts, recvCounts := m.countsOf(rank); sendCounts != nil {
		l.BlockEnds = schedule.BlockEnds(sendCounts, l.Elem)
		if recvCounts != nil {
			l.RecvBlockEnds = schedule.BlockEnds(recvCounts, l.Elem)
		}
	}
	return l
}

// factor returns a rank's prescale factor.
func (m *matrixCase) factor(rank int) float64 {
	if m.exact {
		return float64(rank + 2)
	}
	return 1 / float64(rank+1)
}

// source returns a rank's input.
func (m *matrixCase) source(rank, ranks int) []byte {
	l := m.layout(rank, ranks)
	rnd := rand.New(rand.NewPCG(m.seed, uint64(rank)))
	n := l.SourceLen(rank)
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

func generateBytes[T reduce.Number](bytes int, next func() T) []byte {
	var zero T
	x := make([]T, bytes/mem.Of([]T{zero}).Len())
	for i := range x {
		x[i] = next()
	}
	return mem.Of(x).Bytes()
}

// want computes a rank's result serially from the definition of the collective.
func (m *matrixCase) want(rank, ranks int) ([]byte, error) {
	l := m.layout(rank, ranks)
	dst := make([]byte, l.ResultLen(rank))
	if len(dst) == 0 {
		return dst, nil
	}
	for _, c := range l.ResultChunks(rank) {
		at, _ := l.Result(rank, c)
		n := l.Len(c)
		part := func(from int) []byte {
			theirs := m.layout(from, ranks)
			off, _ := theirs.Source(from, c)
			return m.source(from, ranks)[off:][:n]
		}
		if !m.collective.Reduces() {
			copy(dst[at:], part(l.Origin(c)))
			continue
		}
		var parts [][]byte
		for from := range m.collective.NumInputs(rank, ranks) {
			parts = append(parts, part(from))
		}
		if err := m.reduceInputs(dst[at:][:n], parts); err != nil {
			return nil, err
		}
	}
	return dst, nil
}

// reduceInputs reduces parts in rank order and rounds once.
func (m *matrixCase) reduceInputs(dst []byte, parts [][]byte) error {
	if !m.prescaled {
		reducer, err := reducetest.ReferenceReducer(m.op, m.typ)
		if err == nil {
			reducer(dst, len(parts), parts...)
		}
		return err
	}
	wide := m.op.Accumulator(m.typ)
	reducer, err := reducetest.ReferenceReducer(m.op.Narrow(), wide)
	if err != nil {
		return err
	}
	n := len(dst) / m.typ.Size() * wide.Size()
	for from, part := range parts {
		parts[from] = make([]byte, n)
		reduce.Convert(parts[from], wide, part, m.typ, m.factor(from))
	}
	sum := make([]byte, n)
	reducer(sum, len(parts), parts...)
	reduce.Convert(dst, m.typ, sum, wide, 1)
	return nil
}

// run runs the collective and checks this rank's result. rankRand selects the kind of memory and
// whether the call is in place.
func (m *matrixCase) run(ctx context.Context, g *allreduce.Group, rankRand *rand.Rand) error {
	rank, ranks := g.Rank(), g.Size()
	l, input := m.layout(rank, ranks), m.source(rank, ranks)
	want, err := m.want(rank, ranks)
	if err != nil {
		return err
	}
	whole := make([]byte, len(input)+len(want))
	if rankRand.IntN(2) == 0 && len(whole) > 0 {
		if whole, err = allreduce.Alloc[byte](g, len(whole)); err != nil {
			return err
		}
		defer allreduce.Free(g, whole)
	}
	src, dst := whole[:len(input):len(input)], whole[len(input):]
	inPlace := rankRand.IntN(2) == 0 && !m.collective.HasPairBlocks() && l.HasSource(rank) && l.HasResult(rank)
	if inPlace {
		from, to := 0, 0
		if m.collective.HasBlocks() {
			from, _ = l.Source(rank, rank)
			to, _ = l.Result(rank, rank)
		}
		src, dst = whole[max(0, to-from):][:len(input)], whole[max(0, from-to):][:len(want)]
	}
	copy(src, input)
	r := allreduce.Request{Collective: m.collective, Type: m.typ, Op: m.op, Root: m.root, Src: mem.Bytes(src), Dst: mem.Bytes(dst)}
	r.Counts, r.RecvCounts = m.countsOf(rank)
	if m.prescaled {
		r.Op = m.op.Prescale(m.factor(rank))
	}
	if err := g.Do(ctx, r); err != nil {
		return fmt.Errorf("%v, in place %v: %w", m, inPlace, err)
	}
	if !bytes.Equal(dst, want) {
		at := 0
		for dst[at] == want[at] {
			at++
		}
		return fmt.Errorf("%v, in place %v: wrong result on rank %d at byte %d", m, inPlace, rank, at)
	}
	if !inPlace && !bytes.Equal(src, input) {
		return fmt.Errorf("%v: src was modified", m)
	}
	return nil
}

// TestMatrix checks that RankOrder matches a serial loop for random collectives, datatypes,
// built-in operators, counts, roots and buffers on 1 to 9 ranks. It uses untyped requests and
// derives the expected results from package schedule, so it covers new collectives automatically.
func TestMatrix(t *testing.T) {
	leak.Check(t)
	rnd, cases, all := testenv.Rand(t), 30, schedule.Collectives()
	if testing.Short() || testenv.Race {
		cases = iterations(3, 6)
	}
	only := 1 + rnd.IntN(9)
	for ranks := 1; ranks <= 9; ranks++ {
		if testing.Short() && ranks != only {
			continue // forming the groups dominates the run time
		}
		for name, driver := range sampleMap(rnd, 1, drivers()) {
			runMatrix(t, rnd, ranks, cases, all, name, func(f rankFunc) []error {
				return runGroup(t, ranks, inRankOrder(using(driver())), f)
			})
		}
		if ranks > 2 { // these configurations send partial results
			runMatrix(t, rnd, ranks, cases, all, "chain", func(f rankFunc) []error {
				return runGroup(t, ranks, inRankOrder(withAlgorithm(allreduce.Config{}, chainWherePossible)), f)
			})
			hosts := []int{1 + rnd.IntN(ranks-2)}
			hosts = append(hosts, 1, ranks-1-hosts[0])
			runMatrix(t, rnd, ranks, cases, all, fmt.Sprint("hosts ", hosts), func(f rankFunc) []error {
				return runOnHosts(t, hosts, inRankOrder(allreduce.Config{}), f)
			})
		}
	}
}

// TestLastCollective is TestMatrix for the most recently added collective.
func TestLastCollective(t *testing.T) {
	testenv.Long(t)
	rnd, all := testenv.Rand(t), schedule.Collectives()
	for ranks := 2; ranks <= 4; ranks++ {
		for name, driver := range sorted(drivers()) {
			runMatrix(t, rnd, ranks, 10, all[len(all)-1:], name, func(f rankFunc) []error {
				return runGroup(t, ranks, inRankOrder(using(driver())), f)
			})
		}
	}
}

func runMatrix(t *testing.T, rnd *rand.Rand, ranks, cases int, collectives []schedule.Collective, name string,
	launch func(f rankFunc) []error) {
	t.Run(fmt.Sprintf("%d/%s", ranks, name), func(t *testing.T) {
		var all []matrixCase
		for range cases {
			all = append(all, randomMatrixCase(rnd, ranks, collectives))
		}
		seed := rnd.Uint64()
		requireNoErrors(t, launch(func(ctx context.Context, g *allreduce.Group) error {
			rankRand := rand.New(rand.NewPCG(seed, uint64(g.Rank())))
			for i, m := range all {
				if err := m.run(ctx, g, rankRand); err != nil {
					return fmt.Errorf("case %d: %w", i, err)
				}
			}
			return g.Barrier(ctx) // ranks without a result may finish early
		}))
	})
}
