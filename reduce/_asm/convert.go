package main

import (
	"fmt"

	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// conversions lists the pairs of formats to generate. All of them use float32 lanes.
var conversions = []struct{ from, to format }{
	{half, float}, {bfloat, float}, {float, half}, {float, bfloat}, {float, float},
}

// stride is the granularity of conversions, in elements.
const stride = 32

// emitConvert emits a function that computes dst = factor·src over n elements, a multiple of
// stride.
func (s isa) emitConvert(from, to format) {
	name := "convert" + from.name + "To" + to.name + s.name
	TEXT(name, NOSPLIT, "func(dst, src *byte, n int, factor float32)")
	Doc(fmt.Sprintf("%s scales and converts n elements, a multiple of %d.", name, stride))
	Pragma("noescape")
	consts := constants{}
	for _, c := range to.constants {
		consts.broadcast(s, c)
	}
	if to.name == "BF16" {
		consts.broadcast(s, nan32)
	}
	dst, src, n := Load(Param("dst"), GP64()), Load(Param("src"), GP64()), Load(Param("n"), GP64())
	factor, scalar, first := s.vector(), Load(Param("factor"), XMM()), GP64()
	VBROADCASTSS(scalar, factor)
	XORQ(first, first)
	address := func(f format, base reg.Register, i int) Mem {
		size := 4
		if f.narrow {
			size = 2
		}
		return Mem{Base: base, Index: first, Scale: uint8(size), Disp: i * f.bytes(s)}
	}
	loop("main", stride, n, func(registers int) {
		for i := range registers {
			v := from.load(s, address(from, src, i))
			VMULPS(factor, v, v)
			if to.name == "BF16" {
				s.canonicalizeNaN(consts, v)
			}
			to.store(s, consts, v, address(to, dst, i), false)
		}
	}, stride*4/s.width, first)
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
