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
func (s isa) emitPairwise(p step, f format) {
	name := p.name + f.name + s.name
	TEXT(name, NOSPLIT, "func(dst, a, b *byte, n int)")
	Doc(fmt.Sprintf("%s reduces n bytes, a multiple of %d.", name, block))
	Pragma("noescape")
	consts := constants{}
	for _, c := range p.constants {
		consts.broadcast(s, c)
	}
	if !p.exact {
		for _, c := range f.constants {
			consts.broadcast(s, c)
		}
	}
	dst, a, b := Load(Param("dst"), GP64()), Load(Param("a"), GP64()), Load(Param("b"), GP64())
	n := Load(Param("n"), GP64())
	body := func(registers int) {
		results := make([]reg.VecVirtual, registers)
		for i := range results {
			results[i] = f.load(s, at(a, i*f.bytes(s)))
		}
		for i := range results {
			results[i] = p.emit(s, consts, results[i], f.operand(s, at(b, i*f.bytes(s))))
		}
		for i, v := range results {
			f.store(s, consts, v, at(dst, i*f.bytes(s)), p.exact)
		}
	}
	loop("main", unroll*f.bytes(s), n, body, unroll, a, b, dst)
	if unroll*f.bytes(s) > block {
		loop("rest", block, n, body, block/f.bytes(s), a, b, dst)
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
	for _, c := range f.constants {
		consts.broadcast(s, c)
	}
	x, n := Load(Param("x"), GP64()), Load(Param("n"), GP64())
	by, scalar := s.vector(), Load(Param("by"), XMM())
	if f.divisor == "float64" {
		VBROADCASTSD(scalar, by)
	} else {
		VBROADCASTSS(scalar, by)
	}
	body := func(registers int) {
		for i := range registers {
			m := at(x, i*f.bytes(s))
			v := f.load(s, m)
			f.quotient(by, v, v)
			f.store(s, consts, v, m, false)
		}
	}
	loop("main", block, n, body, block/f.bytes(s), x)
	VZEROUPPER()
	RET()
}

// loop emits a loop that runs body while n >= chunk. Each iteration subtracts chunk from n and adds
// it to the pointers.
func loop(name string, chunk int, n Op, body func(registers int), registers int, pointers ...reg.Register) {
	SUBQ(U32(chunk), n)
	JL(LabelRef(name + "Done"))
	align()
	Label(name)
	body(registers)
	for _, p := range pointers {
		ADDQ(U32(chunk), p)
	}
	SUBQ(U32(chunk), n)
	JGE(LabelRef(name))
	Label(name + "Done")
	ADDQ(U32(chunk), n)
}

// align aligns the next instruction to a cache line.
func align() {
	Instruction(&ir.Instruction{Opcode: "PCALIGN", Operands: []Op{U8(64)}})
}

func at(base reg.Register, offset int) Mem { return Mem{Base: base, Disp: offset} }
