package reduce

import (
	"fmt"
	"math/bits"
	"slices"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
)

// Reducer applies one operator to any number of inputs of one type, from left to right: ((x0 ∘ x1)
// ∘ x2) ∘ …. It accumulates in the type given by [Op.Accumulator] and rounds to the element type
// once, at the end.
//
// A Reducer holds scratch memory and is not safe for concurrent use.
type Reducer struct {
	op  Op
	t   Type // element type
	acc Type // accumulator type

	// Reduce uses pair or simd if it can.
	pair       kernel             // for two inputs; nil if it would round differently than acc
	pairBlocks asmKernel          // the part of pair for whole blocks, or nil
	blocks     [2][blockSize]byte // scratch memory of reducePair
	simd       *simdSum           // for any number of inputs; nil unless op is a sum with assembly for t and acc

	// Otherwise it makes one pass over each input, a tile at a time.
	widen   converter // t to acc; nil if they are equal
	narrow  converter // acc to t; nil if they are equal
	step    kernel    // operates on acc
	finish  finisher  // operates on acc; nil unless op is Avg
	tile    int       // input bytes per tile, a multiple of the element size
	scratch [2][]byte // see buffer
}

// tileSize is the number of accumulator bytes processed at a time. It keeps intermediate results in
// the L1 cache.
const tileSize = 8 << 10

// tileElements returns the number of elements of type t in a tile, which is at least 1.
func tileElements(t Type) int { return max(1, tileSize/t.Size()) }

// Reducer returns a new Reducer for op on elements of type t. It returns an error if op or t is
// invalid or if op does not support t.
func (op Op) Reducer(t Type) (*Reducer, error) {
	variants, err := op.lookup(t)
	if err != nil {
		return nil, err
	}

	// Every operator supports the accumulator types that it chooses, so variantsFor(acc) is not empty.
	acc := op.Accumulator(t)
	r := &Reducer{
		op:     op,
		t:      t,
		acc:    acc,
		step:   fastest(op.variantsFor(acc)).Kernel,
		finish: op.finisherFor(acc),
		tile:   tileElements(acc) * t.Size(),
	}
	if acc != t {
		r.widen = converterFor(acc, t)
		r.narrow = converterFor(t, acc)
	}

	// Two inputs need no wider accumulator, because a single sum or product is rounded only once either way. The
	// exception is a complex product, which consists of several operations.
	complexProduct := op.code == opProd && t.isComplex()
	if acc == t || !complexProduct {
		r.pair = fastest(variants).Kernel
		r.pairBlocks = fastest(variants).blocks
	}

	sums := vectorSums(t.Component(), acc.Component())
	if op.code == opSum && len(sums) > 0 {
		r.simd = &simdSum{sum: fastest(sums)}
	}
	return r, nil
}

// Op returns the operator.
func (r *Reducer) Op() Op { return r.op }

// Type returns the element type.
func (r *Reducer) Type() Type { return r.t }

// Reduce sets dst to the elementwise reduction of one or more inputs. All slices must have the same
// length, a multiple of the element size, and may have any alignment. dst must either be identical
// to one of xs or overlap none of them.
//
// For a final result, ranks is the total number of ranks reduced, by which Avg divides. For a
// partial result, ranks is 0. Reduce does not apply the prescale factor; use [Convert] for that.
//
// Reduce allocates only to grow its scratch memory. It panics with a [*PanicError] if a
// user-defined operator panics.
func (r *Reducer) Reduce(dst []byte, ranks int, xs ...[]byte) {
	divisor := ranks // 0 for no division
	if r.finish == nil {
		divisor = 0
	}
	if divisor == 0 && len(xs) == 2 && r.pair != nil {
		r.reducePair(dst, xs[0], xs[1])
		return
	}

	for _, x := range xs {
		checkLengths(dst, x, x)
	}

	switch {
	case divisor == 0 && len(xs) == 1:
		preempt.Copy(dst, xs[0])
	case r.simd != nil:
		r.simd.run(dst, divisor, xs)
	case r.acc == r.t:
		for off := 0; off < len(dst); off += r.tile {
			end := min(off+r.tile, len(dst))
			r.reduceTile(off, dst[off:end], divisor, xs)
		}
	default:
		for off := 0; off < len(dst); off += r.tile {
			end := min(off+r.tile, len(dst))
			r.reduceTileWide(off, dst[off:end], divisor, xs)
		}
	}
}

// maxScalar is the length in bytes up to which a scalar loop is faster than padding the operands to a block.
const maxScalar = 16

// reducePair does what r.pair does. The scalar loop with which r.pair ends would take longer than all the rest of a short call,
// so reducePair gives a partial last block to the assembly too.
func (r *Reducer) reducePair(dst, a, b []byte) {
	n := len(dst)
	if r.pairBlocks == nil || n <= maxScalar || n > preempt.MaxBytes || len(a) != n || len(b) != n {
		r.pair(dst, a, b) // checks the lengths
		return
	}

	x, y := &r.blocks[0], &r.blocks[1]
	switch whole := n &^ (blockSize - 1); whole {
	case n:
		r.pairBlocks(&dst[0], &a[0], &b[0], n)

	case 0: // the padding holds bytes from earlier calls, whose results are ignored
		copy(x[:], a)
		copy(y[:], b)
		r.pairBlocks(&x[0], &x[0], &y[0], blockSize)
		copy(dst, x[:])

	default: // reduce the last blockSize bytes first, because dst may be an input
		last := n - blockSize
		r.pairBlocks(&x[0], &a[last], &b[last], blockSize)
		r.pairBlocks(&dst[0], &a[0], &b[0], whole)
		block := *x // the compiler copies a local array without a call
		*(*[blockSize]byte)(dst[last:]) = block
	}
}

// reduceTile reduces the tile at byte offset off of xs into dst, accumulating in the element type.
// Intermediate results go to scratch memory because dst may alias an input.
func (r *Reducer) reduceTile(off int, dst []byte, divisor int, xs [][]byte) {
	end := off + len(dst)
	last := len(xs) - 1

	sum := xs[0][off:end]
	for i := 1; i < last; i++ {
		out := r.buffer(0)[:len(dst)]
		r.step(out, sum, xs[i][off:end])
		sum = out
	}

	// The last step may write to dst, because no input is read after it.
	if last > 0 {
		r.step(dst, sum, xs[last][off:end])
	} else {
		copy(dst, sum)
	}

	if divisor > 0 {
		r.finish(dst, divisor)
	}
}

// reduceTileWide is like reduceTile for an accumulator that is wider than the element type.
func (r *Reducer) reduceTileWide(off int, dst []byte, divisor int, xs [][]byte) {
	const unscaled = 1 // the factor of the conversions
	end := off + len(dst)
	accBytes := len(dst) / r.t.Size() * r.acc.Size()
	sum := r.buffer(0)[:accBytes]
	next := r.buffer(1)[:accBytes]

	r.widen(sum, xs[0][off:end], unscaled)
	for _, x := range xs[1:] {
		r.widen(next, x[off:end], unscaled)
		r.step(sum, sum, next)
	}

	if divisor > 0 {
		r.finish(sum, divisor)
	}
	r.narrow(dst, sum, unscaled)
}

// buffer returns scratch buffer i, which holds one tile of accumulators.
func (r *Reducer) buffer(i int) []byte {
	if r.scratch[i] == nil {
		r.scratch[i] = make([]byte, max(tileSize, r.acc.Size()))
	}
	return r.scratch[i]
}

// String returns the operator and the type, as in "sum of float32".
func (r *Reducer) String() string { return fmt.Sprintf("%v of %v", r.op, r.t) }

// blockSize is the granularity of the assembly kernels, in bytes.
const blockSize = 64

// simdSum sums any number of inputs in assembly, keeping the accumulators in vector registers.
type simdSum struct {
	sum      sumFunc
	operands []*byte           // argument of sum, reused to avoid allocation
	tails    [][blockSize]byte // padded copy of each input's partial last block
}

// sumFunc sums count operands of n bytes, a multiple of blockSize, and divides by ranks unless it
// is 0. dst may alias an operand.
type sumFunc func(dst *byte, operands **byte, count, n, ranks int)

// run implements Reducer.Reduce.
func (s *simdSum) run(dst []byte, divisor int, xs [][]byte) {
	n := len(dst) &^ (blockSize - 1) // in whole blocks

	// Assembly cannot be preempted, so one call reads at most preempt.MaxBytes of all inputs together.
	// Dividing by a power of two keeps a piece a multiple of blockSize.
	log2Inputs := bits.Len(uint(len(xs) - 1)) // rounded up
	piece := max(preempt.MaxBytes>>log2Inputs, blockSize)
	for off := 0; off < n; off += piece {
		s.operands = s.operands[:0]
		for _, x := range xs {
			s.operands = append(s.operands, &x[off])
		}
		s.sum(&dst[off], &s.operands[0], len(xs), min(piece, n-off), divisor)
		preempt.Point()
	}

	if n < len(dst) {
		s.tail(dst[n:], n, divisor, xs)
	}
	clear(s.operands) // do not retain the caller's buffers
}

// tail sums the partial block at byte offset off. It copies the inputs to full blocks so that the
// assembly stays in bounds.
func (s *simdSum) tail(dst []byte, off, divisor int, xs [][]byte) {
	if len(s.tails) < len(xs) {
		s.tails = make([][blockSize]byte, len(xs))
	}

	s.operands = slices.Grow(s.operands[:0], len(xs))
	for i, x := range xs {
		copy(s.tails[i][:], x[off:])
		s.operands = append(s.operands, &s.tails[i][0])
	}

	// The padding holds bytes from earlier calls. Their sums are computed and ignored.
	s.sum(&s.tails[0][0], &s.operands[0], len(xs), blockSize, divisor)
	copy(dst, s.tails[0][:])
}
