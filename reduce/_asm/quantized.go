package main

import (
	"fmt"

	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// This file emits the kernels for reduce.Int8Block. The methods of int8Block in package reduce specify them, and
// explain the constants. They use only AVX2, which already outruns the memory.

const (
	blockElements = 128
	scaleOffset   = blockElements // in bytes; a block has a byte for each value, and then its scale
	int8BlockSize = scaleOffset + laneSize
	lanes         = 8                     // float32 values in a register
	vectors       = blockElements / lanes // registers that the values of a block would fill
)

const (
	maxLevel      = F32(127)
	perLevel      = F32(1.0 / 127)
	boost         = F32(0x1p64)
	leastDivisor  = F32(0x1p-100)
	tinyBits      = U32(0x1f800000) // 2⁻⁶⁴
	infinityBits  = U32(0x7f800000)
	magnitudeMask = U32(0x7fffffff)
	// packOrder holds eight bytes, each the index of a doubleword; see emitLevels.
	packOrder = U64(0x07_03_06_02_05_01_04_00)
)

// emitBlockKernels emits all functions for blocks.
func emitBlockKernels() {
	for _, f := range []format{float, half, bfloat} {
		emitQuantize(f)
		emitDequantize(f)
	}
	emitBlockSum()
}

// beginBlockFunction begins a function whose last parameter is a positive number of blocks.
func beginBlockFunction(name, pointers, doc string) (blocks reg.Register) {
	name += avx2.name
	TEXT(name, NOSPLIT, fmt.Sprintf("func(%s *byte, blocks int)", pointers))
	Doc(name + " " + doc)
	Pragma("noescape")
	return loadParam("blocks")
}

// forEachBlock emits the loop of a function, and its end. body must advance the pointers.
func forEachBlock(blocks reg.Register, body func()) {
	align()
	Label("block")
	body()
	DECQ(blocks)
	JNZ(LabelRef("block"))

	VZEROUPPER()
	RET()
}

func emitQuantize(f format) {
	blocks := beginBlockFunction("quantize"+f.name, "dst, src", "converts values to whole blocks.")
	dst := loadParam("dst")
	src := loadParam("src")
	e := newEncoder()

	forEachBlock(blocks, func() {
		e.emit(dst, func(i int) reg.VecVirtual { return f.load(avx2, at(src, i*f.bytes(avx2))) })
		ADDQ(U32(vectors*f.bytes(avx2)), src)
		ADDQ(U32(int8BlockSize), dst)
	})
}

func emitDequantize(f format) {
	blocks := beginBlockFunction("dequantize"+f.name, "dst, src", "converts whole blocks to values.")
	dst := loadParam("dst")
	src := loadParam("src")
	consts := constants{}
	consts.broadcast(avx2, perLevel)
	consts.broadcast(avx2, f.constants...)

	forEachBlock(blocks, func() {
		values := decoder(consts, src)
		for i := range vectors {
			f.store(avx2, consts, values(i), at(dst, i*f.bytes(avx2)), mayRound)
		}
		ADDQ(U32(int8BlockSize), src)
		ADDQ(U32(vectors*f.bytes(avx2)), dst)
	})
}

func emitBlockSum() {
	blocks := beginBlockFunction("sumInt8Block", "dst, a, b", "adds blocks.")
	dst := loadParam("dst")
	a := loadParam("a")
	b := loadParam("b")
	e := newEncoder()
	e.consts.broadcast(avx2, perLevel)

	forEachBlock(blocks, func() {
		left := decoder(e.consts, a)
		right := decoder(e.consts, b)
		e.emit(dst, func(i int) reg.VecVirtual {
			sum := left(i)
			VADDPS(right(i), sum, sum)
			return sum
		})
		for _, pointer := range []reg.Register{a, b, dst} {
			ADDQ(U32(int8BlockSize), pointer)
		}
	})
}

// A valueSource emits code that loads values 8i to 8i+7 of a block into a new register.
type valueSource func(i int) reg.VecVirtual

// decoder emits code that loads the scale of a block, and returns the source of its values.
func decoder(consts constants, block reg.Register) valueSource {
	scale := YMM()
	VBROADCASTSS(at(block, scaleOffset), scale)

	return func(i int) reg.VecVirtual {
		v := YMM()
		VPMOVSXBD(at(block, i*lanes), v)
		VCVTDQ2PS(v, v)
		VMULPS(consts[perLevel], v, v)
		VMULPS(scale, v, v)
		return v
	}
}

// An encoder emits code that encodes a block. The values do not fit in the registers, so they wait on the stack until
// the largest is known. The block may therefore overwrite the memory that they come from.
type encoder struct {
	consts constants
	order  reg.VecVirtual // packOrder
	values Mem
}

// newEncoder emits the code that precedes the loop.
func newEncoder() *encoder {
	e := &encoder{consts: constants{}, order: YMM()}
	e.consts.broadcast(avx2, magnitudeMask, maxLevel, leastDivisor)
	VPMOVZXBD(addressOf(packOrder), e.order)

	// Go aligns the stack only to 8 bytes, and a store across two cache lines takes twice as long.
	base := GP64()
	LEAQ(AllocLocal((vectors+1)*avx2.width).Offset(avx2.width-1), base)
	ANDQ(I8(-avx2.width), base)
	e.values = at(base, 0)
	return e
}

func (e *encoder) value(i int) Mem { return e.values.Offset(i * avx2.width) }

// emit emits code that encodes the values from source as the block at dst.
func (e *encoder) emit(dst reg.Register, source valueSource) {
	largest := e.emitLargest(source)
	bits := GP32()
	VMOVD(largest.AsX(), bits)

	CMPL(bits, infinityBits)
	JB(LabelRef("finite"))
	zero := YMM()
	VPXOR(zero, zero, zero)
	for off := 0; off < blockElements; off += avx2.width {
		VMOVDQU(zero, at(dst, off))
	}
	MOVL(nan32, at(dst, scaleOffset))
	JMP(LabelRef("encoded"))

	Label("finite")
	MOVL(bits, at(dst, scaleOffset))
	CMPL(bits, tinyBits)
	JAE(LabelRef("boosted"))
	e.emitBoost(largest)

	Label("boosted")
	perUnit := YMM()
	VMAXPS(e.consts[leastDivisor], largest, perUnit)
	VDIVPS(perUnit, e.consts[maxLevel], perUnit)
	e.emitLevels(dst, perUnit)
	Label("encoded")
}

// emitLargest emits code that saves the values, and returns a register with their largest magnitude in every lane.
func (e *encoder) emitLargest(source valueSource) reg.VecVirtual {
	var largest reg.VecVirtual
	for i := range vectors {
		v := source(i)
		VMOVAPS(v, e.value(i))
		VPAND(e.consts[magnitudeMask], v, v)
		if i == 0 {
			largest = v
		} else {
			VPMAXUD(v, largest, largest)
		}
	}

	const swapHalves, swapPairs, swapNeighbors = U8(1), U8(0b01_00_11_10), U8(0b10_11_00_01)
	other := YMM()
	VPERM2I128(swapHalves, largest, largest, other)
	VPMAXUD(other, largest, largest)
	for _, shuffle := range []U8{swapPairs, swapNeighbors} {
		VPSHUFD(shuffle, largest, other)
		VPMAXUD(other, largest, largest)
	}
	return largest
}

// emitBoost emits code that multiplies largest and the saved values by boost.
func (e *encoder) emitBoost(largest reg.VecVirtual) {
	factor := YMM()
	VBROADCASTSS(addressOf(boost), factor)
	VMULPS(factor, largest, largest)
	for i := range vectors {
		v := YMM()
		VMULPS(e.value(i), factor, v)
		VMOVAPS(v, e.value(i))
	}
}

// emitLevels emits code that multiplies the saved values by perUnit, and stores them at dst as bytes.
func (e *encoder) emitLevels(dst reg.Register, perUnit reg.VecVirtual) {
	for first := 0; first < vectors; first += laneSize {
		var v [laneSize]reg.VecVirtual
		for i := range v {
			v[i] = YMM()
			VMULPS(e.value(first+i), perUnit, v[i])
			VCVTPS2DQ(v[i], v[i])
		}

		// AVX2 packs each 128-bit half separately, so the permutation must interleave the halves again.
		VPACKSSDW(v[1], v[0], v[0])
		VPACKSSDW(v[3], v[2], v[2])
		VPACKSSWB(v[2], v[0], v[0])
		VPERMD(v[0], e.order, v[0])
		VMOVDQU(v[0], at(dst, first*lanes))
	}
}
