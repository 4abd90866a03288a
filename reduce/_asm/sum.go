package main

import (
	"fmt"

	. "github.com/mmcloughlin/avo/build"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

// emitSum emits a function that computes dst = x0 + x1 + … over n bytes, a multiple of block, and
// divides by ranks unless it is 0. The sum is accumulated in the lane type and rounded when stored.
// Each iteration reads all operands before it writes, so dst may alias any of them.
func (s isa) emitSum(f format) {
	name := "multiSum" + f.name + s.name
	TEXT(name, NOSPLIT, "func(dst *byte, xs **byte, count, n, ranks int)")
	Doc(fmt.Sprintf("%s sums count operands of n bytes, a multiple of %d.", name, block),
		"It divides the sums by ranks unless ranks is 0.")
	Pragma("noescape")
	consts := constants{}
	for _, c := range f.constants {
		consts.broadcast(s, c)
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
				f.store(s, consts, v, Mem{Base: dst, Index: offset, Scale: 1, Disp: i * f.bytes(s)}, false)
			}
		}
	}
	loop("main", 2*unroll*f.bytes(s), n, body("main"), 2*unroll, offset)
	loop("rest", block, n, body("rest"), block/f.bytes(s), offset)
	VZEROUPPER()
	RET()
}

// sumOperands emits a loop that sums all operands at offset, and returns the result registers.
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

// divisor emits code that converts ranks to f's lane type and broadcasts it.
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
