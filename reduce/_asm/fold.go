package main

import (
	"fmt"

	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// emitSum emits func(dst *byte, xs **byte, count, n, ranks int): dst = x0 + x1 + … over n bytes, a multiple of block, divided by
// ranks unless that is 0. The sum grows in registers, in the type of their lanes, and is rounded when it is stored. All of a
// piece is read before it is written, so that dst may be any operand.
func (s isa) emitSum(f format) {
	name := "fold" + f.name + s.name
	TEXT(name, NOSPLIT, "func(dst *byte, xs **byte, count, n, ranks int)")
	Doc(fmt.Sprintf("%s adds count operands of n bytes, a multiple of %d, and divides by ranks if that is not 0.", name, block))
	Pragma("noescape")
	k := constants{}
	for _, c := range f.constants {
		k.broadcast(s, c)
	}
	dst, xs, count := Load(Param("dst"), GP64()), Load(Param("xs"), GP64()), Load(Param("count"), GP64())
	n, ranks, offset := Load(Param("n"), GP64()), Load(Param("ranks"), GP64()), GP64()
	by := s.divisor(f, ranks)
	XORQ(offset, offset)
	body := func(label string) func(int) {
		return func(registers int) {
			sums := s.sumOperands(f, label, xs, count, offset, registers)
			TESTQ(ranks, ranks)
			JZ(LabelRef(label + "Store"))
			for _, v := range sums {
				f.quotient(by, v, v)
			}
			Label(label + "Store")
			for i, v := range sums {
				f.store(s, k, v, Mem{Base: dst, Index: offset, Scale: 1, Disp: i * f.bytes(s)}, false)
			}
		}
	}
	loop("main", 2*unroll*f.bytes(s), n, body("main"), 2*unroll, offset)
	loop("rest", block, n, body("rest"), block/f.bytes(s), offset)
	VZEROUPPER()
	RET()
}

// sumOperands emits the additions of what all operands hold at offset.
func (s isa) sumOperands(f format, label string, xs, count, offset reg.Register, registers int) []reg.VecVirtual {
	x, next, left := GP64(), GP64(), GP64()
	address := func(i int) Mem { return Mem{Base: x, Index: offset, Scale: 1, Disp: i * f.bytes(s)} }
	MOVQ(xs, next)
	MOVQ(count, left)
	MOVQ(at(next, 0), x)
	sums := make([]reg.VecVirtual, registers)
	for i := range sums {
		sums[i] = f.load(s, address(i))
	}
	Label(label + "Operand")
	ADDQ(U8(8), next)
	DECQ(left)
	JZ(LabelRef(label + "Summed"))
	MOVQ(at(next, 0), x)
	for i, v := range sums {
		f.sum(f.operand(s, address(i)), v, v)
	}
	JMP(LabelRef(label + "Operand"))
	Label(label + "Summed")
	return sums
}

// divisor emits the conversion of ranks to the type of f's lanes, in all of them.
func (s isa) divisor(f format, ranks reg.Register) reg.VecVirtual {
	by, scalar := s.vector(), XMM()
	VXORPS(scalar, scalar, scalar)
	if f.divisor == "float64" {
		VCVTSI2SDQ(ranks, scalar, scalar)
		VBROADCASTSD(scalar, by)
	} else {
		VCVTSI2SSQ(ranks, scalar, scalar)
		VBROADCASTSS(scalar, by)
	}
	return by
}
