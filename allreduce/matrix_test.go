package allreduce_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/internal/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// row is one collective of the matrix, the same for all ranks but for where their buffers are.
type row struct {
	collective schedule.Collective
	typ        reduce.Type
	op         reduce.Op
	scaled     bool // rank r's contribution counts 1/(r+1) times
	root       int
	count      int     // elements of the array, or of a block
	blocks     [][]int // by rank: what it sends to each, of an AllToAll; of others the first list counts. nil: all have count
	seed       uint64
}

func (w row) String() string {
	return fmt.Sprintf("%v of %d %v with %v, scaled %v, root %d, blocks %v", w.collective, w.count, w.typ, w.op, w.scaled, w.root, w.blocks)
}

// drawRow makes a row for so many ranks, of one of the collectives.
func drawRow(rnd *rand.Rand, ranks int, all []schedule.Collective) row {
	w := row{collective: all[rnd.IntN(len(all))], root: rnd.IntN(ranks), seed: rnd.Uint64()}
	for ok := false; !ok; {
		w.typ, w.op = reduce.Types()[rnd.IntN(len(reduce.Types()))], reduce.Ops()[rnd.IntN(len(reduce.Ops()))]
		w.op = []reduce.Op{w.op, w.op, w.op.Narrow(), w.op.Wide()}[rnd.IntN(4)]
		ok = w.op.Supports(w.typ)
	}
	w.scaled = w.op.Prescale(1).Supports(w.typ) && rnd.IntN(4) == 0
	w.count = []int{0, 1, ranks - 1, 7, 100, 1000, 5000, 40_001}[rnd.IntN(8)]
	if w.collective.HasBlocks() && rnd.IntN(2) == 0 {
		for range ranks {
			var counts []int
			for range ranks {
				counts = append(counts, rnd.IntN(w.count+1))
			}
			w.blocks = append(w.blocks, counts)
		}
	}
	return w
}

// lengths are those of a rank's blocks, and of the blocks that it gets in an AllToAll.
func (w *row) lengths(rank int) (blocks, inbound []int) {
	if w.blocks == nil {
		return nil, nil
	}
	if !w.collective.HasPairBlocks() {
		return w.blocks[0], nil
	}
	for _, counts := range w.blocks {
		inbound = append(inbound, counts[rank])
	}
	return w.blocks[rank], inbound
}

// layout is where a rank's elements are, one chunk for each block.
func (w *row) layout(rank, ranks int) schedule.Layout {
	l := schedule.Layout{Collective: w.collective, Ranks: ranks, Rank: rank, Root: w.root, Chunks: 1, Elem: w.typ.Size(), Count: w.count}
	if w.collective.HasBlocks() {
		l.Chunks = ranks
	}
	if w.collective.HasPairBlocks() {
		l.Chunks = ranks * ranks
	}
	if blocks, inbound := w.lengths(rank); blocks != nil {
		l.BlockEnds = schedule.BlockEnds(blocks, l.Elem)
		if inbound != nil {
			l.RecvBlockEnds = schedule.BlockEnds(inbound, l.Elem)
		}
	}
	return l
}

// source is what a rank contributes.
func (w *row) source(rank, ranks int) []byte {
	l := w.layout(rank, ranks)
	rnd := rand.New(rand.NewPCG(w.seed, uint64(rank)))
	n := l.SourceLen(rank)
	switch w.typ.Component() {
	case reduce.F16:
		return elements(n, func() reduce.Float16 { return reduce.NewFloat16(float32(rnd.NormFloat64())) })
	case reduce.BF16:
		return elements(n, func() reduce.BFloat16 { return reduce.NewBFloat16(float32(rnd.NormFloat64())) })
	case reduce.Float32:
		return elements(n, func() float32 { return float32(rnd.NormFloat64()) })
	case reduce.Float64:
		return elements(n, rnd.NormFloat64)
	}
	if w.typ == reduce.Bool {
		return elements(n, func() uint8 { return uint8(rnd.Uint32()) & 1 })
	}
	return elements(n, func() uint8 { return uint8(rnd.Uint32()) })
}

func elements[T reduce.Number](bytes int, next func() T) []byte {
	var zero T
	x := make([]T, bytes/mem.Of([]T{zero}).Len())
	for i := range x {
		x[i] = next()
	}
	return mem.Of(x).Bytes()
}

// want is what a rank ends with: every chunk by the definition of the collective, computed in one go.
func (w *row) want(rank, ranks int) ([]byte, error) {
	l := w.layout(rank, ranks)
	dst := make([]byte, l.ResultLen(rank))
	if len(dst) == 0 {
		return dst, nil
	}
	for _, c := range l.ResultChunks(rank) {
		at, _ := l.Result(rank, c)
		n := l.Len(c)
		part := func(from int) []byte {
			theirs := w.layout(from, ranks)
			off, _ := theirs.Source(from, c)
			return w.source(from, ranks)[off:][:n]
		}
		if !w.collective.Reduces() {
			copy(dst[at:], part(l.Origin(c)))
			continue
		}
		var parts [][]byte
		for from := range w.collective.NumInputs(rank, ranks) {
			parts = append(parts, part(from))
		}
		if err := w.add(dst[at:][:n], parts); err != nil {
			return nil, err
		}
	}
	return dst, nil
}

// add is the sum in rank order, rounded once.
func (w *row) add(dst []byte, parts [][]byte) error {
	if !w.scaled {
		fold, err := reduce.ReferenceReducer(w.op, w.typ)
		if err == nil {
			fold(dst, len(parts), parts...)
		}
		return err
	}
	wide := w.op.Accumulator(w.typ)
	fold, err := reduce.ReferenceReducer(w.op.Narrow(), wide)
	if err != nil {
		return err
	}
	n := len(dst) / w.typ.Size() * wide.Size()
	for from, part := range parts {
		parts[from] = make([]byte, n)
		reduce.Convert(parts[from], wide, part, w.typ, 1/float64(from+1))
	}
	sum := make([]byte, n)
	fold(sum, len(parts), parts...)
	reduce.Convert(dst, w.typ, sum, wide, 1)
	return nil
}

// run compares the collective's result on this rank. Where the rank has its buffers is its own business.
func (w *row) run(ctx context.Context, g *allreduce.Group, own *rand.Rand) error {
	rank, ranks := g.Rank(), g.Size()
	l, input := w.layout(rank, ranks), w.source(rank, ranks)
	want, err := w.want(rank, ranks)
	if err != nil {
		return err
	}
	whole := make([]byte, len(input)+len(want))
	if own.IntN(2) == 0 && len(whole) > 0 {
		if whole, err = allreduce.Alloc[byte](g, len(whole)); err != nil {
			return err
		}
		defer allreduce.Free(g, whole)
	}
	src, dst := whole[:len(input):len(input)], whole[len(input):]
	inPlace := own.IntN(2) == 0 && !w.collective.HasPairBlocks() && l.HasSource(rank) && l.HasResult(rank)
	if inPlace {
		from, to := 0, 0
		if w.collective.HasBlocks() {
			from, _ = l.Source(rank, rank)
			to, _ = l.Result(rank, rank)
		}
		src, dst = whole[max(0, to-from):][:len(input)], whole[max(0, from-to):][:len(want)]
	}
	copy(src, input)
	r := allreduce.Request{Collective: w.collective, Type: w.typ, Op: w.op, Root: w.root, Src: mem.Bytes(src), Dst: mem.Bytes(dst)}
	r.Counts, r.RecvCounts = w.lengths(rank)
	if w.scaled {
		r.Op = w.op.Prescale(1 / float64(rank+1))
	}
	if err := g.Do(ctx, r); err != nil {
		return fmt.Errorf("%v, in place %v: %w", w, inPlace, err)
	}
	if !bytes.Equal(dst, want) {
		at := slices.IndexFunc(want, func(byte) bool { return false })
		for i := range want {
			if dst[i] != want[i] {
				at = i
				break
			}
		}
		return fmt.Errorf("%v, in place %v: rank %d has another result from byte %d on", w, inPlace, rank, at)
	}
	if !inPlace && !bytes.Equal(src, input) {
		return fmt.Errorf("%v: the source was written", w)
	}
	return nil
}

// TestMatrix: any collective of any type and operator, with any lengths, roots and buffers, on 1 to 9 ranks, wherever they are, gives
// the bits of a loop over the ranks.
func TestMatrix(t *testing.T) {
	leak.Check(t)
	rnd, rows, all := testenv.Rand(t), 30, schedule.Collectives()
	if testing.Short() || testenv.Race {
		rows = 6
	}
	only := 1 + rnd.IntN(9)
	for ranks := 1; ranks <= 9; ranks++ {
		if testing.Short() && ranks != only {
			continue // groups take longer to form than their rows take
		}
		for name, driver := range drivers() {
			testRows(t, rnd, ranks, rows, all, name, func(f func(ctx context.Context, g *allreduce.Group) error) []error {
				return world(t, ranks, allreduce.Config{Drivers: []transport.Driver{driver()}}, f)
			})
		}
		if ranks > 2 { // where sums travel
			testRows(t, rnd, ranks, rows, all, "chain", func(f func(ctx context.Context, g *allreduce.Group) error) []error {
				return world(t, ranks, allreduce.Config{Tuning: allreduce.Tuning{Algorithm: "chain"}}, f)
			})
			hosts := []int{1 + rnd.IntN(ranks-2)}
			hosts = append(hosts, 1, ranks-1-hosts[0])
			testRows(t, rnd, ranks, rows, all, fmt.Sprint("hosts ", hosts), func(f func(ctx context.Context, g *allreduce.Group) error) []error {
				return onHosts(t, hosts, allreduce.Config{}, f)
			})
		}
	}
}

// TestLastCollective is the matrix for the last row of the table of collectives, which is the newest.
func TestLastCollective(t *testing.T) {
	rnd, all := testenv.Rand(t), schedule.Collectives()
	for ranks := 2; ranks <= 4; ranks++ {
		for name, driver := range drivers() {
			testRows(t, rnd, ranks, 10, all[len(all)-1:], name, func(f func(ctx context.Context, g *allreduce.Group) error) []error {
				return world(t, ranks, allreduce.Config{Drivers: []transport.Driver{driver()}}, f)
			})
		}
	}
}

func testRows(t *testing.T, rnd *rand.Rand, ranks, rows int, of []schedule.Collective, name string, world func(f func(ctx context.Context, g *allreduce.Group) error) []error) {
	t.Run(fmt.Sprintf("%d/%s", ranks, name), func(t *testing.T) {
		var all []row
		for range rows {
			all = append(all, drawRow(rnd, ranks, of))
		}
		seed := rnd.Uint64()
		noErrors(t, world(func(ctx context.Context, g *allreduce.Group) error {
			own := rand.New(rand.NewPCG(seed, uint64(g.Rank())))
			for i, w := range all {
				if err := w.run(ctx, g, own); err != nil {
					return fmt.Errorf("row %d: %w", i, err)
				}
			}
			return g.Barrier(ctx) // who has no result may be ahead of the others
		}))
	})
}
