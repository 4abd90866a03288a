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
	consts.broadcast(s, f.constants...)

	dst := loadParam("dst")
	xs := loadParam("xs")
	count := loadParam("count")
	n := loadParam("n")
	ranks := loadParam("ranks")
	offset := GP64() // in bytes, into dst and every operand
	by := s.divisor(f, ranks)
	XORQ(offset, offset)

	emitLoop := func(label string, chunk int) {
		loop(label, chunk, n, []reg.Register{offset}, func() {
			sums := s.sumOperands(f, label, xs, count, offset, chunk/f.bytes(s))

			TESTQ(ranks, ranks)
			JZ(LabelRef(label + "Store"))
			for _, v := range sums {
				f.quotient(by, v, v)
			}

			Label(label + "Store")
			for i, v := range sums {
				f.store(s, consts, v, f.indexed(s, dst, offset, i), mayRound)
			}
		})
	}

	emitLoop("main", 2*unroll*f.bytes(s))
	emitLoop("rest", block)
	VZEROUPPER()
	RET()
}

// sumOperands emits a loop that sums all operands at offset, and returns the result registers.
func (s isa) sumOperands(f format, label string, xs, count, offset reg.Register, registers int) []reg.VecVirtual {
	const pointerSize = 8
	x := GP64()     // the current operand
	entry := GP64() // its address in xs
	left := GP64()  // the number of operands from it to the end

	// The first operand initializes the sums.
	MOVQ(xs, entry)
	MOVQ(count, left)
	MOVQ(at(entry, 0), x)
	sums := make([]reg.VecVirtual, registers)
	for i := range sums {
		sums[i] = f.load(s, f.indexed(s, x, offset, i))
	}

	Label(label + "Operand")
	ADDQ(U8(pointerSize), entry)
	DECQ(left)
	JZ(LabelRef(label + "Summed"))
	MOVQ(at(entry, 0), x)
	for i, v := range sums {
		y := f.operand(s, f.indexed(s, x, offset, i))
		f.sum(y, v, v)
	}
	JMP(LabelRef(label + "Operand"))

	Label(label + "Summed")
	return sums
}

// indexed returns the address of the data for register i of the chunk at base+offset.
func (f format) indexed(s isa, base, offset reg.Register, i int) Mem {
	return Mem{Base: base, Index: offset, Scale: 1, Disp: i * f.bytes(s)}
}

// divisor emits code that converts ranks to f's lane type and broadcasts it.
func (s isa) divisor(f format, ranks reg.Register) reg.VecVirtual {
	by := s.vector()
	scalar := XMM()
	VXORPS(scalar, scalar, scalar) // the conversion would otherwise depend on the old contents
	if f.divisor == "float64" {
		VCVTSI2SDQ(ranks, scalar, scalar)
		VBROADCASTSD(scalar, by)
	} else {
		VCVTSI2SSQ(ranks, scalar, scalar)
		VBROADCASTSS(scalar, by)
	}
	return by
}
