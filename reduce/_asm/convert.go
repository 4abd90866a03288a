package main

import (
	"fmt"

	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// conversions lists the pairs of formats to generate. All of them use float32 lanes.
var conversions = []struct{ from, to format }{
	{half, float},
	{bfloat, float},
	{float, half},
	{float, bfloat},
	{float, float},
}

const (
	// stride is the granularity of conversions, in elements.
	stride = 32
	// laneSize is the size of a float32 in bytes.
	laneSize = 4
)

// emitConvert emits a function that computes dst = factor·src over n elements, a multiple of
// stride.
func (s isa) emitConvert(from, to format) {
	name := "convert" + from.name + "To" + to.name + s.name
	TEXT(name, NOSPLIT, "func(dst, src *byte, n int, factor float32)")
	Doc(fmt.Sprintf("%s scales and converts n elements, a multiple of %d.", name, stride))
	Pragma("noescape")

	toBF16 := to.name == bfloat.name
	consts := constants{}
	consts.broadcast(s, to.constants...)
	if toBF16 {
		consts.broadcast(s, nan32)
	}

	dst := loadParam("dst")
	src := loadParam("src")
	n := loadParam("n")
	factor := s.vector()
	scalar := Load(Param("factor"), XMM())
	VBROADCASTSS(scalar, factor)

	// The elements of dst and src can differ in size, so the loop advances an element index
	// instead of the pointers.
	index := GP64()
	XORQ(index, index)
	address := func(f format, base reg.Register, register int) Mem {
		elementSize := laneSize
		if f.narrow {
			elementSize /= 2
		}
		return Mem{Base: base, Index: index, Scale: uint8(elementSize), Disp: register * f.bytes(s)}
	}

	registers := stride * laneSize / s.width
	loop("main", stride, n, []reg.Register{index}, func() {
		for i := range registers {
			v := from.load(s, address(from, src, i))
			VMULPS(factor, v, v)
			if toBF16 {
				s.canonicalizeNaN(consts, v)
			}
			to.store(s, consts, v, address(to, dst, i), mayRound)
		}
	})
	VZEROUPPER()
	RET()
}

// canonicalizeNaN replaces every NaN in v with the canonical one, whose low 16 bits are zero.
// Rounding any other NaN to bfloat16 could turn it into a number.
func (s isa) canonicalizeNaN(consts constants, v reg.VecVirtual) {
	if s == avx512 {
		nan := K()
		VCMPPS(unordered, v, v, nan)
		VMOVAPS(consts[nan32], nan, v)
		return
	}

	nan := s.vector()
	VCMPPS(unordered, v, v, nan)
	VBLENDVPS(nan, consts[nan32], v, v)
}
