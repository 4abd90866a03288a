package reduce

const (
	// blockSize is what assembly counts in, in bytes.
	blockSize = 64
	// maxScalarTail is how many bytes behind the last block plain Go adds faster than an assembler copies them.
	maxScalarTail = 8
)

// simdSum sums contributions in assembly, with accumulators that are registers.
type simdSum struct {
	sum      sumFunc
	operands []*byte
	tails    [][blockSize]byte // of the operands, where they are no whole block
}

// sumFunc adds count operands of n bytes, a multiple of block, and divides by ranks if that is not 0. dst may be an operand.
type sumFunc func(dst *byte, operands **byte, count, n, ranks int)

// run is Fold.Into.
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
	clear(a.operands) // they are the caller's
}

// tail does what is shorter than a block, from byte at on. It copies the operands to where a block can be read and written.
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
