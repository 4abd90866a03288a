package reduce

import (
	"math"

	"github.com/ringo-ccl/ringo/internal/sys/preempt"
	"github.com/ringo-ccl/ringo/mem"
)

// BlockElements is the number of values in an element of type [Int8Block].
const BlockElements = 128

// An int8Block is an element of type Int8Block. Value i is levels[i]/maxLevel·scale.
//
// The scale is the largest magnitude itself, and not the step between two levels. That step would underflow if the
// values are subnormal, and 127 steps could overflow if they are near the largest float32.
type int8Block struct {
	levels [BlockElements]int8
	scale  float32
}

const (
	// int8BlockSize is the size of an int8Block in bytes.
	int8BlockSize = BlockElements + 4

	maxLevel = 127

	// If the largest magnitude in a block is below tiny, maxLevel divided by it could overflow. All values are then
	// multiplied by 1/tiny first, which is exact.
	tiny = 0x1p-64
	// leastDivisor takes the place of the largest magnitude in a block of zeros. It is less than any other divisor.
	leastDivisor = 0x1p-100

	// The bits of float32 values.
	magnitudeMask = 0x7fffffff
	infinityBits  = 0x7f800000
	nanBits       = 0x7fc00000
)

// The methods of int8Block are the specification of the assembly kernels. The explicit conversions to float32 keep
// the compiler from fusing a multiplication with an addition.

// encode rounds each of the values to the nearest level. If any is not finite, the whole block becomes NaN.
func (b *int8Block) encode(values *[BlockElements]float32) {
	var largest uint32 // the bits of magnitudes are ordered like the magnitudes, with NaNs last
	for _, x := range values {
		largest = max(largest, math.Float32bits(x)&magnitudeMask)
	}
	if largest >= infinityBits {
		b.setNaN()
		return
	}
	b.scale = math.Float32frombits(largest)

	boost := float32(1)
	if b.scale < tiny {
		boost = 1 / tiny
	}
	perUnit := maxLevel / max(b.scale*boost, leastDivisor)
	for i, x := range values {
		level := float32(x*boost) * perUnit
		b.levels[i] = int8(math.RoundToEven(float64(level)))
	}
}

func (b *int8Block) setNaN() { *b = int8Block{scale: math.Float32frombits(nanBits)} }

// value returns value i of the block.
func (b *int8Block) value(i int) float32 {
	fraction := float32(b.levels[i]) * float32(1.0/maxLevel)
	return float32(fraction * b.scale)
}

// sumBlocks is the portable kernel for Int8Block.
var sumBlocks = typedKernel(func(dst, a, b []int8Block) {
	var sums [BlockElements]float32
	for n := range dst {
		for i := range sums {
			sums[i] = a[n].value(i) + b[n].value(i)
		}
		dst[n].encode(&sums)
	}
})

// blockQuotient is the finisher for Int8Block. It rounds no level again.
func blockQuotient(x []byte, ranks int) {
	blocks := mem.SliceOf[int8Block](x)
	for i := range blocks {
		blocks[i].scale /= float32(ranks)
	}
}

// scaleBlocks multiplies the values of the blocks in x by factor.
func scaleBlocks(x []byte, factor float64) {
	if factor == 1 {
		return
	}

	blocks := mem.SliceOf[int8Block](x)
	for i := range blocks {
		b := &blocks[i]
		b.scale *= float32(factor)
		if math.Float32bits(b.scale)&magnitudeMask >= infinityBits {
			b.setNaN()
		}
	}
}

// quantizer returns the portable converter from T to Int8Block. Zeros fill the rest of the last block.
func quantizer[T Number](widen func(T) float32) converter {
	return func(dst, src []byte, factor float64) {
		blocks := mem.SliceOf[int8Block](dst)
		rest := mem.SliceOf[T](src)
		for n := range blocks {
			var values [BlockElements]float32
			count := min(len(rest), BlockElements)
			for i, x := range rest[:count] {
				values[i] = widen(x)
			}
			blocks[n].encode(&values)
			rest = rest[count:]
		}
		scaleBlocks(dst, factor)
	}
}

// dequantizer returns the portable converter from Int8Block to T.
func dequantizer[T Number](round func(float32) T) converter {
	return func(dst, src []byte, _ float64) {
		values := mem.SliceOf[T](dst)
		blocks := mem.SliceOf[int8Block](src)
		for i := range values {
			values[i] = round(blocks[i/BlockElements].value(i % BlockElements))
		}
	}
}

func unchanged(x float32) float32 { return x }

// blockKernels holds the assembly of one instruction set for Int8Block. Each function processes at least one block.
type blockKernels struct {
	sum                  func(dst, a, b *byte, blocks int)
	quantize, dequantize [numTypes]func(dst, src *byte, blocks int) // by the type of the values
}

// blocksPerCall is the number of blocks per call of an assembly function.
const blocksPerCall = preempt.MaxBytes / (4 * BlockElements)

// sumKernel returns k.sum as a kernel.
func (k *blockKernels) sumKernel() kernel {
	return func(dst, a, b []byte) {
		checkLengths(dst, a, b)
		blocks := len(dst) / int8BlockSize
		for first := 0; first < blocks; first += blocksPerCall {
			off := first * int8BlockSize
			k.sum(&dst[off], &a[off], &b[off], min(blocksPerCall, blocks-first))
			preempt.Point()
		}
	}
}

// converter returns the conversion between two types, one of which is Int8Block, or nil if k has none. It calls tail for
// a partial last block.
func (k *blockKernels) converter(to, from Type, tail converter) converter {
	asm := k.dequantize[to]
	dstStride := BlockElements * to.Size() // bytes per block
	srcStride := int8BlockSize
	if to == Int8Block {
		asm = k.quantize[from]
		dstStride = int8BlockSize
		srcStride = BlockElements * from.Size()
	}
	if asm == nil {
		return nil
	}

	return func(dst, src []byte, factor float64) {
		blocks := min(len(dst)/dstStride, len(src)/srcStride)
		for first := 0; first < blocks; first += blocksPerCall {
			asm(&dst[first*dstStride], &src[first*srcStride], min(blocksPerCall, blocks-first))
			preempt.Point()
		}
		if to == Int8Block {
			scaleBlocks(dst[:blocks*dstStride], factor)
		}
		tail(dst[blocks*dstStride:], src[blocks*srcStride:], factor)
	}
}
