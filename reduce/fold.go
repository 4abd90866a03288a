package reduce

import "fmt"

// Reducer combines the ranks' contributions to one operation on elements of one type, in the order in which they are given:
// ((x0 ∘ x1) ∘ x2) ∘ …. It does so in accumulators of the type Op.Accumulator and rounds once, at the end.
//
// One goroutine at a time uses a Fold: it has scratch memory.
type Reducer struct {
	op      Op
	t       Type
	acc     Type      // of the accumulators
	pair    Kernel    // for two contributions without a closing step: one rounding, and the same bits as with wider accumulators
	widen   converter // from t to total, and narrow back, if they differ
	narrow  converter
	step    Kernel   // in the type total
	finish  finisher // in the type total; nil: nothing closes the operation
	simd    *simdSum
	tile    int // how many bytes of elements have accumulators in scratch
	scratch [2][]byte
}

// tileSize is how many bytes of accumulators are finished before the next: what is added in between stays in the first-level cache.
const tileSize = 8 << 10

// Reducer returns what combines contributions to op on elements of type t, or an error when op or t is invalid or op is not
// defined for t.
func (op Op) Reducer(t Type) (*Reducer, error) {
	v, err := op.lookup(t)
	if err != nil {
		return nil, err
	}
	acc := op.Accumulator(t)
	reduceTile := op.variants[acc]
	f := &Reducer{
		op: op, t: t, acc: acc, pair: v[len(v)-1].Kernel, step: reduceTile[len(reduceTile)-1].Kernel, finish: op.finish[acc],
		widen: converters[t][acc], narrow: converters[acc][t], tile: tileSize / acc.Size() * t.Size(),
	}
	if all := vectorSums(t, acc); op.code == opSum && len(all) > 0 {
		f.simd = &simdSum{sum: all[len(all)-1]}
	}
	return f, nil
}

// Op returns the operation.
func (f *Reducer) Op() Op { return f.op }

// Type returns the elements' type.
func (f *Reducer) Type() Type { return f.t }

// Reduce sets dst to the combination of xs, of which there is at least one. All have dst's length, a multiple of the element's
// size, at any alignment. dst may be exactly one of xs, or overlap none. ranks is how many ranks' contributions xs hold when they
// are all, and the closing step is due, such as the division of an average; 0: it is not. It does not allocate after the first call,
// and panics with *PanicError when a user's operation panics. It multiplies nothing: if Op has a factor, Convert has applied it.
func (f *Reducer) Reduce(dst []byte, ranks int, xs ...[]byte) {
	if f.finish == nil {
		ranks = 0
	}
	if ranks == 0 && len(xs) == 2 && (f.simd == nil || len(dst)%blockSize <= maxScalarTail) {
		f.pair(dst, xs[0], xs[1])
		return
	}
	for _, x := range xs {
		checkLengths(dst, x, x)
	}
	switch {
	case ranks == 0 && len(xs) == 1:
		copy(dst, xs[0])
	case f.simd != nil:
		f.simd.run(dst, ranks, xs)
	case f.acc == f.t:
		for off := 0; off < len(dst); off += f.tile {
			f.reduceTile(off, dst[off:min(off+f.tile, len(dst))], ranks, xs)
		}
	default:
		for off := 0; off < len(dst); off += f.tile {
			f.reduceTileWide(off, dst[off:min(off+f.tile, len(dst))], ranks, xs)
		}
	}
}

// reduceTile makes the part dst of the result, from byte at on, of elements that need no wider accumulators. What it has so far is in
// scratch memory, because dst may be an operand; the last step writes to dst.
func (f *Reducer) reduceTile(off int, dst []byte, ranks int, xs [][]byte) {
	end, last := off+len(dst), len(xs)-1
	sum := xs[0][off:end]
	for i := 1; i < last; i++ {
		out := f.buffer(0)[:len(dst)]
		f.step(out, sum, xs[i][off:end])
		sum = out
	}
	if last > 0 {
		f.step(dst, sum, xs[last][off:end])
	} else {
		copy(dst, sum)
	}
	if ranks > 0 {
		f.finish(dst, ranks)
	}
}

// reduceTileWide makes the part dst of the result, from byte at on, in wider accumulators.
func (f *Reducer) reduceTileWide(off int, dst []byte, ranks int, xs [][]byte) {
	end, n := off+len(dst), len(dst)/f.t.Size()*f.acc.Size()
	sum, next := f.buffer(0)[:n], f.buffer(1)[:n]
	f.widen(sum, xs[0][off:end], 1)
	for _, x := range xs[1:] {
		f.widen(next, x[off:end], 1)
		f.step(sum, sum, next)
	}
	if ranks > 0 {
		f.finish(sum, ranks)
	}
	f.narrow(dst, sum, 1)
}

// buffer is scratch memory for a tile of accumulators.
func (f *Reducer) buffer(i int) []byte {
	if f.scratch[i] == nil {
		f.scratch[i] = make([]byte, tileSize)
	}
	return f.scratch[i]
}

// String names the operation and the type, as in "sum of float32".
func (f *Reducer) String() string { return fmt.Sprintf("%v of %v", f.op, f.t) }
