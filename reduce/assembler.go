package reduce

const (
	// blockSize is the granularity of the assembly kernels, in bytes.
	blockSize = 64
	// maxScalarTail is the longest partial block, in bytes, for which a scalar loop is faster than
	// simdSum.tail.
	maxScalarTail = 8
)

// simdSum sums any number of inputs in assembly, keeping the accumulators in vector registers.
type simdSum struct {
	sum      sumFunc
	operands []*byte
	tails    [][blockSize]byte // padded copy of each input's partial last block
}

// sumFunc sums count operands of n bytes, a multiple of blockSize, and divides by ranks unless it
// is 0. dst may alias an operand.
type sumFunc func(dst *byte, operands **byte, count, n, ranks int)

// run implements Reducer.Reduce.
func (a *simdSum) run(dst []byte, ranks int, xs [][]byte) {
	n := len(dst) &^ (blockSize - 1)
	if n > 0 {
		a.operands = a.operands[:0]
		for _, x := range xs {
			a.operands = append(a.operands, &x[0])
		}
		a.sum(&dst[0], &a.operands[0], len(xs), n, ranks)
	}
	if n < len(dst) {
		a.tail(dst[n:], n, ranks, xs)
	}
	clear(a.operands) // do not retain the caller's buffers
}

// tail sums the partial block at byte offset off. It copies the inputs to full blocks so that the
// assembly stays in bounds.
func (a *simdSum) tail(dst []byte, off, ranks int, xs [][]byte) {
	for len(a.tails) < len(xs) {
		a.tails = append(a.tails, [blockSize]byte{})
	}
	a.operands = a.operands[:0]
	for i, x := range xs {
		copy(a.tails[i][:], x[off:])
		a.operands = append(a.operands, &a.tails[i][0])
	}
	a.sum(&a.tails[0][0], &a.operands[0], len(xs), blockSize, ranks)
	copy(dst, a.tails[0][:])
}
