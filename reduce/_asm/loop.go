package main

import (
	"fmt"

	. "github.com/mmcloughlin/avo/build"
	"github.com/mmcloughlin/avo/ir"
	. "github.com/mmcloughlin/avo/operand"
	"github.com/mmcloughlin/avo/reg"
)

const (
	// block is the granularity of the kernels, in bytes. Go code handles any remainder.
	block = 64
	// unroll is the number of registers processed per iteration of the main loop.
	unroll = 4
)

// emitPairwise emits a function that computes dst = a ∘ b over n bytes, a multiple of block.
func (s isa) emitPairwise(op step, f format) {
	name := op.name + f.name + s.name
	TEXT(name, NOSPLIT, "func(dst, a, b *byte, n int)")
	Doc(fmt.Sprintf("%s reduces n bytes, a multiple of %d.", name, block))
	Pragma("noescape")

	consts := constants{}
	consts.broadcast(s, op.constants...)
	if !op.exact {
		consts.broadcast(s, f.constants...)
	}

	dst := loadParam("dst")
	a := loadParam("a")
	b := loadParam("b")
	n := loadParam("n")

	registerBytes := f.bytes(s)
	emitLoop := func(label string, chunk int) {
		loop(label, chunk, n, []reg.Register{a, b, dst}, func() {
			results := make([]reg.VecVirtual, chunk/registerBytes)
			for i := range results {
				results[i] = f.load(s, at(a, i*registerBytes))
			}
			for i, x := range results {
				y := f.operand(s, at(b, i*registerBytes))
				results[i] = op.emit(s, consts, x, y)
			}
			for i, v := range results {
				f.store(s, consts, v, at(dst, i*registerBytes), op.exact)
			}
		})
	}

	unrolledBytes := unroll * registerBytes
	emitLoop("main", unrolledBytes)
	if unrolledBytes > block {
		emitLoop("rest", block)
	}
	VZEROUPPER()
	RET()
}

// emitQuotient emits a function that computes x /= by over n bytes, a multiple of block.
func (s isa) emitQuotient(f format) {
	name := "quotient" + f.name + s.name
	TEXT(name, NOSPLIT, "func(x *byte, n int, by "+f.divisor+")")
	Doc(fmt.Sprintf("%s divides n bytes, a multiple of %d.", name, block))
	Pragma("noescape")

	consts := constants{}
	consts.broadcast(s, f.constants...)

	x := loadParam("x")
	n := loadParam("n")
	by := s.vector()
	scalar := Load(Param("by"), XMM())
	if f.divisor == "float64" {
		VBROADCASTSD(scalar, by)
	} else {
		VBROADCASTSS(scalar, by)
	}

	loop("main", block, n, []reg.Register{x}, func() {
		for i := range block / f.bytes(s) {
			m := at(x, i*f.bytes(s))
			v := f.load(s, m)
			f.quotient(by, v, v)
			f.store(s, consts, v, m, mayRound)
		}
	})
	VZEROUPPER()
	RET()
}

// loop emits a loop that runs the code emitted by body while n >= chunk. Each iteration subtracts
// chunk from n and adds it to the cursors, which are pointers or indexes.
func loop(label string, chunk int, n Op, cursors []reg.Register, body func()) {
	// Inside the loop, n is one chunk too small, so that the subtraction is also the comparison.
	SUBQ(U32(chunk), n)
	JL(LabelRef(label + "Done"))

	align()
	Label(label)
	body()
	for _, cursor := range cursors {
		ADDQ(U32(chunk), cursor)
	}
	SUBQ(U32(chunk), n)
	JGE(LabelRef(label))

	Label(label + "Done")
	ADDQ(U32(chunk), n) // the remainder, for a following loop
}

// align aligns the next instruction to a cache line.
func align() {
	Instruction(&ir.Instruction{Opcode: "PCALIGN", Operands: []Op{U8(64)}})
}

// loadParam emits code that loads a pointer or integer parameter into a new register.
func loadParam(name string) reg.Register { return Load(Param(name), GP64()) }

func at(base reg.Register, offset int) Mem { return Mem{Base: base, Disp: offset} }
